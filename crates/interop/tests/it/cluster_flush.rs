//! Tests CLUSTER FLUSHSLOT, and compares its replies with those of Valkey 9.

use quorate_interop::{Make, Nodes, Server, Talk, free_port};

#[test]
fn a_flushed_slot_is_empty_here_and_at_replicas() {
    let cluster = Nodes::form(1, 1, &[]);
    let (mut primary, mut replica) = (cluster.node(0).connect(), cluster.node(1).connect());
    for option in ["", " ASYNC", " SYNC"] {
        for line in ["SET a 1", "SADD {a}b x y", "SET b 1"] {
            primary.ask(line);
        }
        assert_eq!(primary.ask(&format!("CLUSTER FLUSHSLOT 15495{option}")), "OK");
        assert_eq!(primary.ask("DBSIZE"), "1", "{option}");
        assert_eq!(primary.ask("SET b 2"), "OK");
        assert_eq!(primary.ask("WAIT 1 30000"), "1");
        assert_eq!(replica.ask("DBSIZE"), "1", "{option}");
    }
}

#[test]
fn its_replies_are_those_of_valkey() {
    let bus = free_port().to_string();
    let options = ["--cluster-enabled", "yes", "--cluster-port", &bus];
    let ours = Server::start(&options);
    let bus = free_port().to_string();
    let options = ["--cluster-enabled", "yes", "--cluster-port", &bus];
    let theirs = Server::of(Make::Valkey, &options);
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
            assert_eq!(client.ask(line), expected, "{line}");
        }
    }
    let alone = Server::start(&[]);
    let refusal = "ERR This instance has cluster support disabled";
    assert_eq!(alone.ask("cluster flushslot 1"), refusal);
}
