//! Tests redis-rs in cluster mode while slots move and a primary fails.

use std::time::{Duration, Instant};

use quorate_interop::{Make, await_that};
use redis::Commands;
use redis::cluster::ClusterClient;

use crate::cluster::{form, redis_cli, reshard};

#[test]
fn redis_rs_rides_through_a_failover_and_through_slots_that_move() {
    let Some(mut nodes) = form(&[Make::Ours; 6], &["--network-threads", "1"]) else { return };
    let urls: Vec<String> = nodes.running().map(|node| format!("redis://{}/", node.address())).collect();
    let client = ClusterClient::builder(urls)
        .connection_timeout(Duration::from_secs(2))
        .response_timeout(Duration::from_secs(2))
        .retries(3)
        .build()
        .unwrap();
    let mut connection = client.get_connection().unwrap();
    let keys: Vec<String> = (0..200).map(|number| format!("key:{number}")).collect();
    for key in &keys {
        let _: () = connection.set(key, key).unwrap();
    }
    let _: () = connection.set("{a}1", "one").unwrap();
    let both: Vec<Option<String>> = redis::cmd("MGET").arg("{a}1").arg("{a}2").query(&mut connection).unwrap();
    assert_eq!(both, [Some("one".to_owned()), None]);

    let line = reshard(nodes.node(0), nodes.node(1), 500);
    let moving = std::thread::spawn(move || redis_cli(&line));
    while !moving.is_finished() {
        for key in &keys {
            assert_eq!(&connection.get::<_, String>(key).unwrap(), key);
            let _: () = connection.set(key, key).unwrap();
        }
    }
    moving.join().unwrap().must();

    nodes.kill(1);
    let killed = Instant::now();
    for key in &keys {
        await_that("the key can be read", || {
            let value = connection.get::<_, Option<String>>(key);
            // A connection of redis-rs keeps trying the node that it knows, so its user has to open a new one.
            if value.is_err()
                && let Ok(fresh) = client.get_connection()
            {
                connection = fresh;
            }
            value.map(|value| assert_eq!(value.as_ref(), Some(key))).is_ok()
        });
    }
    println!("all keys were read again {:?} after the kill", killed.elapsed());
}
