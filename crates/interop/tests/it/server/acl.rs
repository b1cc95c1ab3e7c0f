//! Compares ACLs with those of Redis: the same descriptions, errors and denials. Each server also logs in to the other.

use std::collections::BTreeSet;
use std::process::Command;

use quorate_client::{Client, Reply};
use quorate_interop::Make::{Ours, Redis};
use quorate_interop::peers::has_program;
use quorate_interop::sentinels::{NAME, QUICK};
use quorate_interop::{
    Hosts, Make, Ran, Server, Talk, assert_begins, assert_contains, await_data, await_that, items, shown, skip_unless,
};

/// A `_` stands for a space within a word.
pub(crate) fn call(client: &mut Client, line: &str) -> Reply {
    client.call(&Vec::from_iter(line.split(' ').map(|word| word.replace('_', " ")))).unwrap()
}

/// Sorts the rules about commands. Redis up to 7.0 makes them from a hash table, so they have no order.
fn unordered(told: &str) -> String {
    let is_about_command = |word: &&str| word.starts_with(['+', '-']) && !word.ends_with("@all");
    let words = told.split([' ', '[', ']']).filter(|word| !word.is_empty());
    let (about, rest): (Vec<&str>, Vec<&str>) = words.partition(is_about_command);
    format!("{rest:?} {:?}", BTreeSet::from_iter(about))
}

/// Redis 7.0 reports these rules as they were given, except for the order of commands. `newer/config.rs` has those that
/// newer servers report otherwise.
const RULES: &[&str] = &[
    "",
    "on",
    "on nopass",
    "on >secret >other >secret",
    "on >secret nopass",
    "nopass >secret",
    "nopass resetpass",
    ">a >b <a",
    "skip-sanitize-payload",
    "#2d711642b726b04401627ca9fbac32f5c8530fb1903cc4db02258717921a4881",
    "#2d711642b726b04401627ca9fbac32f5c8530fb1903cc4db02258717921a4881 !2d711642b726b04401627ca9fbac32f5c8530fb1903cc4db02258717921a4881",
    "allkeys allchannels allcommands",
    "~* &* +@all",
    "ON NOPASS ALLKEYS +GET +CONFIG|GET",
    "~a* ~b %R~c %W~d %RW~e",
    "%R~a %R~a ~a %W~b %R~b %RW",
    "%R~* %W~*",
    "%r~a %wr~b %Rw~*",
    "~ &",
    "&a &b:* &a",
    "allchannels resetchannels &a",
    "allkeys resetkeys ~a",
    "+get +set +get",
    "+@all -get",
    "+@all -@all",
    "+config -config|set",
    "+config|get +config|set",
    "+config|get +config",
    "+@all -config",
    "+@all -config|set",
    "+select|0 +select|1 +select|0",
    "+select|0 +select",
    "+debug|digest +debug|object",
    "+@read",
    "+@all -@dangerous",
    "+@all -@string +incr",
    "-@all +@hash -hset",
    "(~x_+get) (%R~y_&z_+@all_-set) allkeys",
    "() (_) (_~a_+get_)",
    "(~a +get) on",
    "(~a) clearselectors",
];

/// Wrong rules and other mistakes, and a few right requests beside them.
const MISTAKES: &[&str] = &[
    "ACL SETUSER u +nosuch",
    "ACL SETUSER u on +@nosuch",
    "ACL SETUSER u +",
    "ACL SETUSER u -",
    "ACL SETUSER u foo",
    "ACL SETUSER u -select|0",
    "ACL SETUSER u +select|",
    "ACL SETUSER u +|x",
    "ACL SETUSER u +get|a|b",
    "ACL SETUSER u +config|nosuch",
    "ACL SETUSER u +config|get|x",
    "ACL SETUSER u <a",
    "ACL SETUSER u #zz",
    "ACL SETUSER u !zz",
    "ACL SETUSER u !2d711642b726b04401627ca9fbac32f5c8530fb1903cc4db02258717921a4881",
    "ACL SETUSER u %~a",
    "ACL SETUSER u %",
    "ACL SETUSER u ~a_b",
    "ACL SETUSER u &a_b",
    "ACL SETUSER u ~* ~a",
    "ACL SETUSER u &* &a",
    "ACL SETUSER u (",
    "ACL SETUSER u )",
    "ACL SETUSER u (on)",
    "ACL SETUSER u (~a b",
    "ACL SETUSER u (~a +get) x)",
    "ACL SETUSER u ((~a))",
    "ACL SETUSER u (~a)x",
    "ACL SETUSER u (&*_&a)",
    "ACL SETUSER a_a on",
    "ACL GETUSER u",
    "ACL DELUSER default",
    "ACL DELUSER nobody",
    "ACL DRYRUN nobody get a",
    "ACL DRYRUN default nosuch a",
    "ACL DRYRUN default config nosuch",
    "ACL DRYRUN default get",
    "ACL DRYRUN default get a",
    "ACL LOAD",
    "ACL SAVE",
    "ACL LOG x",
    "ACL LOG 5 5",
    "ACL CAT nosuch",
    "ACL CAT a b",
    "ACL GENPASS 0",
    "ACL GENPASS 5 5",
    "ACL GENPASS x",
    "ACL WHOAMI",
    "ACL WHOAMI x",
    "ACL NOSUCH",
    "ACL",
    "AUTH nobody x",
    "AUTH x",
    "AUTH a b c",
    "HELLO 2 AUTH nobody x",
    "CLIENT KILL USER nobody",
];

#[test]
fn rules_are_refused_and_told_in_redis_words() {
    let Some(theirs) = Server::of(Make::Redis, &[]) else { return };
    let ours = Server::start(&[]);
    let mut clients = [ours.connect(), theirs.connect()];
    for request in MISTAKES {
        let [our, their] = clients.each_mut().map(|client| call(client, request));
        assert_eq!(our, their, "{request}");
    }
    for rules in RULES {
        for client in &mut clients {
            assert_eq!(client.ask("ACL SETUSER u reset; ACL DELUSER u"), "OK; 1");
            assert_eq!(shown(&call(client, format!("ACL SETUSER u {rules}").trim_end())), "OK", "{rules}");
        }
        for question in ["ACL GETUSER u", "ACL LIST", "ACL USERS"] {
            let [our, their] = clients.each_mut().map(|client| unordered(&client.ask(question)));
            assert_eq!(our, their, "{question} after {rules}");
        }
    }
}

#[test]
fn categories_have_the_commands_that_they_have_in_redis() {
    let Some(theirs) = Server::of(Make::Redis88, &[]) else { return };
    let ours = Server::start(&[]);
    let list =
        |server: &Server, request: &str| Vec::from_iter(items(&server.connect().reply(request)).iter().map(shown));
    let categories = list(&ours, "ACL CAT");
    let mut their_categories = list(&theirs, "ACL CAT");
    // Quorate lacks this type.
    their_categories.retain(|name| name != "array");
    assert_eq!(categories, their_categories);
    let members = |server, name| BTreeSet::from_iter(list(server, &format!("ACL CAT {name}")));
    let known = |server| BTreeSet::from_iter(categories.iter().flat_map(|name| members(server, name)));
    let mut both = &known(&ours) & &known(&theirs);
    // These keep their released categories, on which existing rules rely.
    both.retain(|name| !["wait", "waitaof", "pubsub|help", "cluster|count-failure-reports"].contains(&&**name));
    assert!(both.len() > 350, "both servers have only {} commands in common", both.len());
    for category in &categories {
        assert_eq!(&members(&ours, category) & &both, &members(&theirs, category) & &both, "@{category}");
    }
}

#[test]
fn what_is_denied_is_denied_wherever_it_is_asked() {
    let server = Server::start(&[]);
    server.order("ACL SETUSER u on >p ~a* %R~r* &c +get +set +eval +multi +exec +publish +subscribe +mget +ping");
    let mut client = server.log_in("u p");
    client.converse(&[
        ("DEL a", "NOPERM User u has no permissions to run the 'del' command"),
        ("CONFIG GET port", "NOPERM User u has no permissions to run the 'config|get' command"),
        ("SET a 1", "OK"),
        ("SET r 1", "NOPERM No permissions to access a key"),
        ("GET r", "nil"),
        ("MGET a b", "NOPERM No permissions to access a key"),
        ("PUBLISH c x", "0"),
        ("PUBLISH d x", "NOPERM No permissions to access a channel"),
        ("SUBSCRIBE c d", "NOPERM No permissions to access a channel"),
        (
            "EVAL redis.call('DEL','a') 0",
            "ERR ACL failure in script: User u has no permissions to run the 'del' command*",
        ),
        ("EVAL redis.call('GET','x') 0", "ERR ACL failure in script: No permissions to access a key*"),
        ("EVAL return{redis.acl_check_cmd('GET','a'),redis.acl_check_cmd('GET','x')} 0", "[1 nil]"),
        ("MULTI; SET a 2", "OK; QUEUED"),
    ]);
    server.order("ACL SETUSER u -set");
    let reason = "no longer allowed for the following reason: no permission to execute the command";
    assert_contains(&client.ask("EXEC"), &[reason]);
    assert_eq!(server.ask("GET a"), "1");
    assert_contains(&server.ask("ACL LOG 1"), &["reason command context multi object set username u"]);
    assert_eq!(["acl_access_denied_cmd", "acl_access_denied_key"].map(|name| server.figure(name)), [4, 3]);
}

#[test]
fn whoever_waits_or_listens_loses_it_with_the_right_to() {
    let server = Server::start(&[]);
    server.order("ACL SETUSER u on nopass ~* &c +@all");
    let block = |request: &str| {
        let mut waiter = server.log_in("u x");
        waiter.send(request);
        server.await_info("blocked_clients", "1");
        waiter
    };
    let mut waiter = block("BLPOP l 0");
    assert_eq!(server.ask("ACL SETUSER u -blpop; RPUSH l 1"), "OK; 1");
    assert_eq!(waiter.hear(), "NOPERM User u has no permissions to run the 'blpop' command");
    assert_eq!(server.ask("LLEN l"), "1");
    let log = server.ask("ACL LOG 1");
    assert_contains(&log, &["reason command context toplevel object blpop username u", "cmd=blpop user=u"]);

    let mut listener = server.log_in("u x");
    assert_eq!(listener.ask("SUBSCRIBE c"), "[subscribe c 1]");
    server.ask("ACL SETUSER u &d; PUBLISH c still");
    assert_eq!(listener.hear(), "[message c still]");
    server.order("ACL SETUSER u resetchannels");
    assert_eq!(listener.hear(), "closed");

    server.order("ACL SETUSER u +blpop");
    let mut waiter = block("BLPOP none 0");
    assert_eq!(server.ask("ACL DELUSER u"), "1");
    assert_eq!(waiter.hear(), "closed");
    assert!(!server.ask("CLIENT LIST").contains("user=u"));
}

#[test]
fn users_outlive_a_restart_in_either_file() {
    let lines = "user u on >p ~a:* (%R~b +get) +set\nuser default on nopass ~* &* +@all -flushall";
    let mut server = Server::configured(Ours, lines);
    let denied = "NOPERM User default has no permissions to run the 'flushall' command";
    assert_eq!(server.ask("FLUSHALL"), denied);
    server.order("ACL SETUSER v on ~\"q +get; CONFIG REWRITE");
    let list = server.ask("ACL LIST");
    server.restart();
    assert_eq!([server.ask("ACL LIST"), server.ask("FLUSHALL")], [&list, denied]);

    let users = server.directory().join("users.acl");
    std::fs::write(&users, lines).unwrap();
    server.edit(|text| text.split_inclusive('\n').filter(|line| !line.starts_with("user ")).collect());
    server.configure("aclfile users.acl");
    server.restart();
    assert_eq!(server.ask("FLUSHALL"), denied);
    let mut client = server.log_in("u p");
    server.order("ACL SETUSER u +ping");
    assert_eq!(client.ask("PING"), "PONG");
    server.order("ACL SAVE; CONFIG REWRITE");
    assert!(server.read("users.acl").contains(" +set +ping") && !server.read("conf").contains("user "));
    server.order("ACL LOAD");
    assert_eq!(client.ask("PING"), "PONG", "ACL LOAD must keep the clients of users that remain");
    std::fs::write(&users, "user u +nosuch\nuser u on").unwrap();
    assert_begins(&server.ask("ACL LOAD"), "ERR users.acl:1: Error in applying operation '+nosuch': Unknown command");
    assert!(server.ask("ACL LIST").contains("user u on"));
}

const REPLICA_USER: &str = "user rep on >sync resetchannels -@all +psync +replconf +ping";

#[test]
fn replicas_follow_as_a_user_that_may_do_no_more() {
    skip_unless!(quorate_interop::is_redis_installed());
    for (primary, replica) in [(Ours, Redis), (Redis, Ours), (Ours, Ours)] {
        let leader = Server::configured(primary, &format!("repl-diskless-sync-delay 0\n{REPLICA_USER}"));
        leader.order("SET k v");
        let follower = Server::configured(replica, &format!("{}\nmasteruser rep\nmasterauth sync", leader.replicaof()));
        await_data("the replica has the data", || follower.try_ask("GET k") == "v");
        // The stream must work too, not only the snapshot.
        leader.order("SET k w");
        await_data("the replica follows", || follower.try_ask("GET k") == "w");
    }
}

#[test]
fn keys_are_handed_over_as_a_user() {
    let Some(theirs) = Server::of(Make::Redis, &[]) else { return };
    let ours = Server::start(&[]);
    for (here, there) in [(&ours, &theirs), (&theirs, &ours)] {
        // MIGRATE sends RESTORE right after AUTH. If AUTH fails, RESTORE runs as the default user, so that user may not
        // run it.
        there.order("ACL SETUSER mover on >p ~moved* +restore +select +ping; ACL SETUSER default -restore");
        here.order("MSET moved v other v");
        let cases = [("moved", "wrong", "WRONGPASS"), ("other", "p", "NOPERM"), ("moved", "p", "OK")];
        for (key, password, reply) in cases {
            let said = here.ask(&format!("MIGRATE 127.0.0.1 {} {key} 0 30000 AUTH2 mover {password}", there.port()));
            assert!(if reply == "OK" { said == reply } else { said.contains(reply) }, "{said}");
        }
        assert_eq!([there.ask("GET moved"), here.ask("EXISTS moved other")], ["v", "1"]);
        there.order("ACL SETUSER default +@all; FLUSHALL");
        here.order("FLUSHALL");
    }
}

/// Redis' documentation gives these rights to the user of a Sentinel.
const SENTINEL_USER: &str = "user sent on >watch allchannels +multi +slaveof +ping +exec +subscribe +config|rewrite +role \
                             +publish +info +client|setname +client|kill +script|kill";

#[test]
fn sentinels_watch_and_fail_over_as_a_user_that_may_do_no_more() {
    for (servers, sentinels) in [(Ours, Ours), (Ours, Redis), (Redis, Ours)] {
        let server_lines = format!("masteruser rep\nmasterauth sync\n{REPLICA_USER}\n{SENTINEL_USER}");
        let lines = format!("sentinel auth-user mymaster sent\nsentinel auth-pass mymaster watch\n{QUICK}");
        let deployment = Hosts::watched_with(&[servers; 2], &server_lines, &[sentinels], &lines);
        let Some(mut deployment) = deployment else { return };
        if (servers, sentinels) == (Ours, Ours) {
            let watched = || deployment.sentinels[0].try_ask(&format!("SENTINEL MASTER {NAME}"));
            await_that("the Sentinel reports that the lease is forbidden", || watched().contains("lease-refused"));
        }
        let next = deployment.kill_primary();
        // The promotion closes the Sentinel's connections.
        await_that("the Sentinel logs in", || deployment.servers[next].try_ask("CLIENT LIST").contains("user=sent"));
    }
}

#[test]
fn a_sentinel_that_may_a_little_more_confirms_the_lease_and_hands_over() {
    let server_lines =
        format!("masteruser rep\nmasterauth sync\n{REPLICA_USER} +info\n{SENTINEL_USER} +tenure|confirm +failover");
    let lines = "sentinel auth-user mymaster sent\nsentinel auth-pass mymaster watch";
    let Some(deployment) = Hosts::watched_with(&[Ours; 2], &server_lines, &[Ours], lines) else { return };
    let denied = || deployment.servers.iter().map(|server| server.ask("ACL LOG")).collect::<String>();
    assert_eq!(denied(), "[][]");
    let old = deployment.servers[0].port();
    let order = format!("SENTINEL FAILOVER {NAME} COORDINATED");
    await_that("the Sentinel starts the handover", || deployment.sentinels[0].ask(&order) == "OK");
    deployment.await_successor(old);
    assert_eq!(denied(), "[][]");
}

#[test]
fn sentinels_of_either_make_talk_to_each_other_as_a_user() {
    // Without a login, a Sentinel may ask questions, but it can't ask for votes.
    let lines = format!(
        "user default on nopass resetchannels -@all +sentinel +ping +client|list -sentinel|is-master-down-by-addr\n\
         user peer on >p allchannels +@all\nsentinel sentinel-user peer\nsentinel sentinel-pass p\n{QUICK}"
    );
    let Some(mut deployment) = Hosts::watched(&[Ours; 2], &[Ours, Redis, Ours], &lines) else { return };
    for sentinel in &deployment.sentinels {
        await_that("both others have logged in", || sentinel.ask("CLIENT LIST").matches("user=peer").count() == 2);
    }
    deployment.kill_primary();
}

#[test]
fn a_user_that_may_only_publish_draws_no_password_and_starts_no_handover() {
    let lines = "user peer on >p allchannels +@all\nsentinel sentinel-user peer\nsentinel sentinel-pass p";
    for make in [Ours, Redis] {
        let user = "user news on >news allchannels +publish";
        let Some(deployment) = Hosts::watched_with(&[make; 2], user, &[Ours; 2], lines) else { return };
        let primary = &deployment.servers[0];
        let sentinel = &deployment.sentinels[0];
        let hello = |port: u16, id: &str, epoch: u64| {
            format!("127.0.0.1,{port},{id},{epoch},{NAME},127.0.0.1,{},0", primary.port())
        };
        let rumour = hello(quorate_interop::free_port(), &"a".repeat(40), 0);
        let forgery = format!("signed 00 {}", rumour.replace(',', " "));
        let request = format!("handover {} {} 5000", sentinel.ask("SENTINEL MYID"), primary.info("run_id"));
        let mut client = primary.log_in("news news");
        for text in [rumour, forgery, request] {
            client.call(&["PUBLISH", "__sentinel__:hello", &text]).unwrap();
        }
        // This hello arrives after the others.
        let known = &deployment.sentinels[1];
        primary.ask(&format!("PUBLISH __sentinel__:hello {}", hello(known.port(), &known.ask("SENTINEL MYID"), 77)));
        sentinel.await_log("+new-epoch 77");
        assert_eq!(sentinel.field("num-other-sentinels").as_deref(), Some("1"));
        assert!(!sentinel.log().contains("+new-epoch 1"), "{}", sentinel.log());
    }
}

#[test]
fn a_sentinel_has_users_too() {
    let lines = "sentinel monitor mymaster 127.0.0.1 1 1\nuser ops on >p +sentinel|masters +ping &+odown";
    let mut sentinel = Server::sentinel(Ours, lines);
    sentinel.connect().converse(&[
        ("AUTH ops wrong", "WRONGPASS invalid username-password pair or user is disabled."),
        ("AUTH ops p; PING", "OK; PONG"),
        ("SENTINEL MYID", "NOPERM User ops has no permissions to run the 'sentinel|myid' command"),
        ("ACL WHOAMI", "NOPERM User ops has no permissions to run the 'acl|whoami' command"),
        ("AUTH default x; ACL WHOAMI", "OK; default"),
        ("ACL SETUSER ops +subscribe +acl|whoami", "OK"),
        ("ACL DRYRUN ops SUBSCRIBE +odown", "OK"),
        ("ACL DRYRUN ops SUBSCRIBE +sdown", "User ops has no permissions to access the '+sdown' channel"),
        ("ACL GETUSER nobody", "nil"),
        ("AUTH ops p; ACL WHOAMI", "OK; ops"),
        ("SUBSCRIBE +odown", "[subscribe +odown 1]"),
    ]);
    assert_contains(&sentinel.ask("ACL LOG"), &["object sentinel|myid username ops"]);
    sentinel.order("SENTINEL FLUSHCONFIG");
    let list = sentinel.ask("ACL LIST");
    assert!(list.contains("user ops on #") && list.contains("+acl|whoami"), "{list}");
    sentinel.restart();
    assert_eq!(sentinel.ask("ACL LIST"), list);
    assert_eq!(sentinel.ask("ACL DELUSER ops"), "1");
}

#[test]
fn redis_cli_logs_in_as_a_user() {
    skip_unless!(has_program("redis-cli"));
    let server = Server::start(&[]);
    server.order("ACL SETUSER u on >p ~a +get +acl|whoami");
    let login = format!("-p {} --user u --pass p --no-auth-warning", server.port());
    let cli = |request: &str| Ran::of(Command::new("redis-cli").args(login.split(' ')).args(request.split(' '))).out;
    assert_eq!(cli("ACL WHOAMI"), "u\n");
    assert_eq!(cli("SET a 1").trim_end(), "NOPERM User u has no permissions to run the 'set' command");
}

#[test]
fn a_rewrite_keeps_a_user_that_awaits_a_restart() {
    let mut server = Server::configured(Ours, "user gone on nopass +ping");
    server.configure("user app on >secret +ping");
    assert_eq!(server.ask("ACL DELUSER gone; CONFIG REWRITE; CONFIG REWRITE"), "1; OK; OK");
    server.restart();
    assert_eq!(server.ask("ACL USERS"), "[app default]");
}
