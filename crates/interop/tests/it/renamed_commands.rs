//! Tests `rename-command`: it changes the name of a command, but not its effect.

use quorate_client::Reply;
use quorate_interop::Server;

#[test]
fn a_transaction_runs_when_its_commands_are_renamed() {
    let names = ["multi", "begin", "exec", "fire", "discard", "forget", "watch", "guard"];
    let options: Vec<&str> = names.chunks(2).flat_map(|pair| ["--rename-command", pair[0], pair[1]]).collect();
    let server = Server::start(&options);
    let mut client = server.connect();
    let ok = Reply::Simple(b"OK".to_vec());
    assert_eq!(client.call(&["guard", "key"]).unwrap(), ok);
    assert_eq!(client.call(&["begin"]).unwrap(), ok);
    assert_eq!(client.call(&["SET", "key", "1"]).unwrap(), Reply::Simple(b"QUEUED".to_vec()));
    assert_eq!(client.call(&["FIRE"]).unwrap(), Reply::Array(vec![ok.clone()]));
    assert_eq!(client.call(&["begin"]).unwrap(), ok);
    assert_eq!(client.call(&["DEL", "key"]).unwrap(), Reply::Simple(b"QUEUED".to_vec()));
    assert_eq!(client.call(&["forget"]).unwrap(), ok);
    assert_eq!(client.call(&["GET", "key"]).unwrap(), Reply::Bulk(b"1".to_vec()));
    assert!(matches!(client.call(&["EXEC"]).unwrap(), Reply::Error(_)), "the old name must fail");
}

fn startup_memory(server: &Server) -> [u64; 2] {
    let mut client = server.connect();
    let Reply::Bulk(info) = client.call(&["INFO", "memory"]).unwrap() else { panic!("INFO returns no text") };
    let info = String::from_utf8(info).unwrap();
    let told = info.lines().find_map(|line| line.strip_prefix("used_memory_startup:")).unwrap();
    let Reply::Array(stats) = client.call(&["MEMORY", "STATS"]).unwrap() else { panic!("MEMORY STATS gives no list") };
    let at = stats.iter().position(|name| *name == Reply::Bulk(b"startup.allocated".to_vec())).unwrap();
    let Reply::Int(bytes) = stats[at + 1] else { panic!("{:?}", stats[at + 1]) };
    [told.trim().parse().unwrap(), bytes as u64]
}

#[test]
fn info_and_memory_stats_agree_about_the_memory_at_the_start() {
    let [info, stats] = startup_memory(&Server::start(&[]));
    assert_eq!(info, stats);
}
