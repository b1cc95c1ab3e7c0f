//! Tests `rename-command`: it changes the name of a command, but not its effect.

use quorate_interop::{Server, Talk, fields};

#[test]
fn a_transaction_runs_when_its_commands_are_renamed() {
    let names = ["multi", "begin", "exec", "fire", "discard", "forget", "watch", "guard"];
    let options: Vec<&str> = names.chunks(2).flat_map(|pair| ["--rename-command", pair[0], pair[1]]).collect();
    let server = Server::start(&options);
    let mut client = server.connect();
    client.converse(&[
        ("guard key; begin; SET key 1; FIRE", "OK; OK; QUEUED; [OK]"),
        ("begin; DEL key; forget; GET key", "OK; QUEUED; OK; 1"),
        ("EXEC", "ERR unknown command *"),
    ]);
}

#[test]
fn info_and_memory_stats_agree_about_the_memory_at_the_start() {
    let server = Server::start(&[]);
    let stats = fields(&server.connect().reply("MEMORY STATS"));
    assert_eq!(server.figure("used_memory_startup").to_string(), stats["startup.allocated"]);
}
