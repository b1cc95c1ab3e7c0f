//! Tests CLUSTER FLUSHSLOT, and compares its replies with those of Valkey 9.

use quorate_interop::cluster::{Cluster, call};
use quorate_interop::peers::Newer;
use quorate_interop::{Server, free_port};

#[test]
fn a_flushed_slot_is_empty_here_and_at_replicas() {
    let cluster = Cluster::form(1, 1, &[]);
    let (mut primary, mut replica) = (cluster.node(0).connect(), cluster.node(1).connect());
    for option in ["", " ASYNC", " SYNC"] {
        for line in ["SET a 1", "SADD {a}b x y", "SET b 1"] {
            call(&mut primary, line);
        }
        assert_eq!(call(&mut primary, &format!("CLUSTER FLUSHSLOT 15495{option}")), "OK");
        assert_eq!(call(&mut primary, "DBSIZE"), "1", "{option}");
        assert_eq!(call(&mut primary, "SET b 2"), "OK");
        assert_eq!(call(&mut primary, "WAIT 1 30000"), "1");
        assert_eq!(call(&mut replica, "DBSIZE"), "1", "{option}");
    }
}

#[test]
fn its_replies_are_those_of_valkey() {
    let bus = free_port().to_string();
    let options = ["--cluster-enabled", "yes", "--cluster-port", &bus];
    let ours = Server::start(&options);
    let bus = free_port().to_string();
    let options = ["--cluster-enabled", "yes", "--cluster-port", &bus];
    let theirs = Server::start_newer(Newer::Valkey9, &options, None);
    for server in [Some(ours), theirs].iter().flatten() {
        let mut client = server.connect();
        for (line, expected) in [
            ("cluster flushslot 1", "OK"),
            ("cluster flushslot 1 async", "OK"),
            ("cluster flushslot x", "ERR Invalid or out of range slot"),
            ("cluster flushslot 16384", "ERR Invalid or out of range slot"),
            ("cluster flushslot 1 later", "ERR syntax error"),
            ("cluster flushslot", "ERR wrong number of arguments for 'cluster|flushslot' command"),
            (
                "cluster flushslot 1 sync x",
                "ERR unknown subcommand or wrong number of arguments for 'flushslot'. Try CLUSTER HELP.",
            ),
        ] {
            assert_eq!(call(&mut client, line), expected, "{line}");
        }
    }
    let alone = Server::start(&[]);
    let refusal = "ERR This instance has cluster support disabled";
    assert_eq!(call(&mut alone.connect(), "cluster flushslot 1"), refusal);
}
