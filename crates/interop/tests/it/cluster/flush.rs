//! Tests CLUSTER FLUSHSLOT, and compares its replies with those of Valkey 9.

use quorate_interop::{Hosts, Make, Server, Talk, cluster};

#[test]
fn a_flushed_slot_is_empty_here_and_at_replicas() {
    let cluster = Hosts::form(1, 1, &[]);
    let mut primary = cluster.node(0).connect();
    let mut replica = cluster.node(1).connect();
    for option in ["", " ASYNC", " SYNC"] {
        primary.ask("SET a 1; SADD {a}b x y; SET b 1");
        primary.order(&format!("CLUSTER FLUSHSLOT 15495{option}"));
        assert_eq!(primary.ask("DBSIZE"), "1", "{option}");
        primary.order("SET b 2");
        assert_eq!(primary.ask("WAIT 1 30000"), "1");
        assert_eq!(replica.ask("DBSIZE"), "1", "{option}");
    }
}

#[test]
fn its_replies_are_those_of_valkey() {
    for node in [Make::Ours, Make::Valkey].into_iter().filter_map(cluster::node) {
        node.connect().converse(&[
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
        ]);
    }
    assert_eq!(Server::start(&[]).ask("cluster flushslot 1"), "ERR This instance has cluster support disabled");
}
