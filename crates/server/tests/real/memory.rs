//! The figures of INFO memory.

use crate::server::{Server, receive, send};

#[test]
fn the_allocators_figures_show_a_write_at_once() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    for round in 0..5 {
        client.push(&["INFO", "memory"]);
        client.push(&["SETRANGE", &format!("key:{round}"), "1000000", "x"]);
        send(&mut client, &["INFO", "memory"]);
        let [before, _, after] = [(); 3].map(|()| {
            let reply = receive(&mut client);
            reply.lines().find_map(|line| line.strip_prefix("allocator_allocated:")?.parse::<u64>().ok())
        });
        assert!(after.unwrap() > before.unwrap() + 500_000, "{before:?}, then {after:?}");
    }
}
