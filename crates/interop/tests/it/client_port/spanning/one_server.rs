//! Several shards have one time and one cache of scripts.

use quorate_interop::{Hosts, Talk};

use super::{eval, form, say};

const COMPUTE: &str = "local began = os.clock() while os.clock() < began + 0.1 do end";

fn digest(shards: &Hosts, script: &str) -> String {
    shards.connect(0).ask_words(&["EVAL", "return redis.sha1hex(ARGV[1])", "0", script])
}

#[test]
fn a_script_has_the_same_time_on_all_shards() {
    let shards = form(0, "");
    let script = format!(
        "local time, left = redis.call('TIME'), {{}}
         for i, key in ipairs(ARGV) do
           redis.call('SET', key, 1, 'PX', 900000)
           left[i] = redis.call('PEXPIRETIME', key) - time[1] * 1000 - time[2] / 1000
           {COMPUTE}
         end
         return left"
    );
    let mut client = shards.connect(0);
    // This opens the connections between the nodes.
    client.order("MSET a 0 b 0 c 0");
    assert_eq!(eval(&mut client, &script, "0 b c a"), "[900000 900000 900000]");
}

#[test]
fn a_script_sees_all_or_none_of_the_keys_and_fields_that_expire_together() {
    let shards = form(0, "--hz 100");
    let mut client = shards.connect(0);
    client.order("MSET a 0 b 0 c 0");
    let look = format!(
        "local seen = 0 for _, key in ipairs(ARGV) do seen = seen + redis.call('HEXISTS', key, 'f') {COMPUTE} end return seen"
    );
    for expire in ["'PEXPIREAT', key, at", "'HPEXPIREAT', key, at, 'FIELDS', 1, 'f'"] {
        let fill = format!(
            "local time = redis.call('TIME')
             local at = time[1] * 1000 + time[2] / 1000 + 80
             for _, key in ipairs(KEYS) do redis.call('DEL', key) redis.call('HSET', key, 'f', 1, 'g', 1) redis.call({expire}) end"
        );
        assert_eq!(eval(&mut client, &fill, "3 c a b"), "nil");
        let seen = eval(&mut client, &look, "0 c a b");
        assert!(seen == "0" || seen == "3", "{expire}: {seen}");
    }
}

#[test]
fn a_script_is_known_everywhere_however_it_came() {
    let shards = form(0, "");
    shards.connect(0).order("ACL SETUSER narrow on >secret ~* +evalsha");
    let ways = [
        "EVAL # 1 a",
        "EVAL_RO # 1 b",
        "GET a; EVAL # 1 a",
        "MULTI; EVAL # 1 c; EXEC",
        "MULTI; SET a 1; EVAL # 2 b c; EXEC",
        "MULTI; SCRIPT LOAD #; EXEC",
    ];
    for (number, way) in ways.into_iter().enumerate() {
        let script = format!("return({number})");
        let name = digest(&shards, &script);
        say(&mut shards.connect(0), &way.replace('#', &script));
        // So it outlasts the nodes that have run it.
        for node in shards.running() {
            quorate_interop::await_that(way, || node.connect().ask(&format!("SCRIPT EXISTS {name}")) == "[1]");
        }
        for (call, reply) in [
            ("AUTH narrow secret; EVALSHA # 1 a", number.to_string()),
            ("GET a; EVALSHA # 1 a", number.to_string()),
            ("MULTI; EVALSHA # 2 a c; EXEC", format!("[{number}]")),
            ("SCRIPT EXISTS #", "[1]".to_owned()),
        ] {
            // These nodes forget it, as at a restart.
            for index in [1, 2] {
                shards.node(index).connect().order("SCRIPT FLUSH");
            }
            assert_eq!(say(&mut shards.connect(1), &call.replace('#', &name)), reply, "{way}, and then {call}");
        }
    }
    assert!(!shards.node(0).connect().ask("GATEWAY SCRIPTS 0 return").starts_with('['), "only nodes may send it");
    assert!(shards.connect(0).ask("EVAL return( 1 a").starts_with("ERR"));
    assert_eq!(shards.connect(1).ask(&format!("SCRIPT EXISTS {}", digest(&shards, "return("))), "[0]");
}

#[test]
fn a_redirection_to_a_client_of_another_node_is_refused_with_the_reason() {
    let nodes = Hosts::replicated(1, &[]);
    let mut listener = nodes.connect(0);
    let redirect = format!("CLIENT TRACKING on REDIRECT {}", listener.ask("CLIENT ID"));
    assert!(nodes.connect(1).ask(&redirect).contains("another node"));
    assert_eq!(nodes.connect(0).ask(&redirect), "OK");
    assert!(nodes.connect(1).ask("CLIENT TRACKING on REDIRECT 999999").ends_with("does not exist"));
}
