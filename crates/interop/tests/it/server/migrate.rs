//! Tests MIGRATE while clients write to the key, after the target has restarted, and to Redis 8 and Valkey 9.

use quorate_interop::{Make, Server, Talk, items, shown};

/// MIGRATE with `KEYS`, which needs an empty word in the place of the key.
fn migrate_keys(there: &Server, db: u8, keys: &str) -> String {
    format!("MIGRATE 127.0.0.1 {}  {db} 10000 KEYS {keys}", there.port())
}

#[test]
fn no_write_is_lost_between_what_is_sent_and_what_is_removed() {
    const WRITES: usize = 4000;
    let here = Server::start(&["--network-threads", "2"]);
    let there = Server::start(&[]);
    let mut writer = here.connect();
    let writing = std::thread::spawn(move || writer.fill(1, (0..WRITES).map(|number| format!("RPUSH list {number}"))));
    let mut source = here.connect();
    let mut target = there.connect();
    let migrate = format!("MIGRATE 127.0.0.1 {} list 0 10000", there.port());
    let mut seen = Vec::new();
    let mut moves = 0;
    let mut is_last = false;
    while !is_last {
        is_last = writing.is_finished();
        match source.ask(&migrate).as_str() {
            "OK" => {
                moves += 1;
                seen.extend(items(&target.reply("LRANGE list 0 -1")).iter().map(shown));
                target.must("DEL list");
            }
            reply => assert_eq!(reply, "NOKEY"),
        }
    }
    writing.join().unwrap();
    assert_eq!(seen, Vec::from_iter((0..WRITES).map(|number| number.to_string())));
    assert!(moves > 1, "the key must move while clients write to it");
    assert_eq!(source.ask("EXISTS list"), "0");
}

#[test]
fn a_kept_connection_that_was_closed_is_made_anew() {
    let here = Server::start(&[]);
    let there = Server::start(&[]);
    let mut client = here.connect();
    let migrate = migrate_keys(&there, 3, "a b");
    client.order(&format!("MSET a 1 b 2; {migrate}"));
    let there = there.replace(&[]);
    client.order(&format!("SET b 3; {migrate}"));
    assert_eq!(there.ask("SELECT 3; GET b"), "OK; 3");
    drop(there);
    // A key that did not arrive must stay.
    client.converse(&[("SET a 4", "OK"), (&migrate, "IOERR *"), ("GET a", "4")]);
}

#[test]
fn hashes_with_expiring_fields_move_to_both_newer_servers() {
    for there in Server::each(&[Make::Valkey, Make::Redis86], &[]) {
        let here = Server::start(&[]);
        let mut client = here.connect();
        assert_eq!(client.ask("MSET a 1 taken 1 b 2; HSET hash f 1 g 2; HEXPIRE hash 1000 FIELDS 1 f"), "OK; 2; [1]");
        let times = client.ask("HPEXPIRETIME hash FIELDS 2 f g");
        there.order("SET taken 2");
        let refusal = "ERR Target instance replied with error: BUSYKEY Target key name already exists.";
        assert_eq!(client.ask(&migrate_keys(&there, 0, "a hash taken b")), refusal);
        assert_eq!(there.ask("HPEXPIRETIME hash FIELDS 2 f g; EXISTS a hash taken b"), format!("{times}; 4"));
        assert_eq!(client.ask("EXISTS a hash b; GET taken"), "0; 1", "only keys that have arrived are removed");
        client.ask("HSET hash f 1; HEXPIRE hash 1000 FIELDS 1 f");
        client.order(&format!("MIGRATE 127.0.0.1 {} hash 0 10000 REPLACE", there.port()));
        assert_eq!(there.ask("HLEN hash"), "1");
    }
}
