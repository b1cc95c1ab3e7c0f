//! Tests client libraries in their default mode: redis-py, ioredis and redis-rs. They use pipelines, transactions,
//! scripts, subscriptions and blocking commands.
//!
//! redis-py and ioredis run in scripts (`redis_py.py`, `redis_py_cache.py`, `ioredis.js`). If a library is not
//! installed, its test is skipped with a message. `cargo xtask peers` installs them.

use std::process::Command;

use quorate_interop::{Ran, Server, TIMEOUT, await_that, peers, tests};
use redis::{Commands, Connection, RedisResult, Script};

/// The script must end well against a new server.
fn run(program: Option<Command>) {
    let Some(mut program) = program else { return };
    let server = Server::start(&[]);
    let out = Ran::of(program.arg(server.port().to_string())).must();
    assert!(out.ends_with("all is well\n"), "the script ended too early: {out}");
}

tests! {
    redis_py_gets_on_with_the_server => run(peers::python("redis", "redis_py.py"));
    the_cache_of_redis_py_is_never_stale => run(peers::python("redis", "redis_py_cache.py"));
    ioredis_gets_on_with_the_server => run(peers::node("ioredis", "ioredis.js"));
    node_redis_4_gets_on_with_the_server => run(peers::node_in("node-old", "redis", "node_redis_4.js"));
    redis_py_4_gets_on_with_the_server => run(peers::python_in("py-old", "redis", "redis_py_4.py"));
}

fn connect(server: &Server, parameters: &str) -> Connection {
    let client = redis::Client::open(format!("redis://127.0.0.1:{}/{parameters}", server.port())).unwrap();
    let connection = client.get_connection_with_timeout(TIMEOUT).unwrap();
    connection.set_read_timeout(Some(TIMEOUT)).unwrap();
    connection
}

#[test]
fn redis_rs_gets_on_with_the_server() {
    let server = Server::start(&[]);
    for parameters in ["", "?protocol=resp3"] {
        let mut connection = connect(&server, parameters);
        let () = redis::cmd("FLUSHALL").query(&mut connection).unwrap();
        let (first, second): (i64, String) =
            redis::pipe().incr("n", 41).set("t", "text").ignore().get("t").query(&mut connection).unwrap();
        assert_eq!((first, second.as_str()), (41, "text"));
        transact(&mut connection, &server, parameters);
        let sum: i64 = Script::new("return redis.call('INCRBY', KEYS[1], ARGV[1]) * 2")
            .key("n")
            .arg(8)
            .invoke(&mut connection)
            .unwrap();
        assert_eq!(sum, 100);
        let error: RedisResult<i64> = connection.incr("t", 1);
        assert_eq!(error.unwrap_err().detail(), Some("value is not an integer or out of range"));
        wait_for_an_element(&mut connection, &server, parameters);
    }
    subscribe(&server);
}

/// Another client writes the key in between, so the library must try the transaction again.
fn transact(connection: &mut Connection, server: &Server, parameters: &str) {
    let mut other = connect(server, parameters);
    let mut attempts = 0;
    let (new,): (i64,) = redis::transaction(connection, &["n"], |connection, pipe| {
        attempts += 1;
        let old: i64 = connection.get("n")?;
        if attempts == 1 {
            let () = other.set("n", 41)?;
        }
        pipe.set("n", old + 1).ignore().get("n").query(connection)
    })
    .unwrap();
    assert_eq!((new, attempts), (42, 2));
}

fn wait_for_an_element(connection: &mut Connection, server: &Server, parameters: &str) {
    std::thread::scope(|scope| {
        let waiter = scope.spawn(|| connect(server, parameters).blpop::<_, (String, String)>("queue", 30.0).unwrap());
        await_that("the client waits", || {
            redis::cmd("INFO").arg("clients").query::<String>(connection).unwrap().contains("blocked_clients:1")
        });
        let () = connect(server, parameters).rpush("queue", "element").unwrap();
        assert_eq!(waiter.join().unwrap(), ("queue".to_owned(), "element".to_owned()));
    });
}

fn subscribe(server: &Server) {
    let mut listening = connect(server, "");
    let mut subscription = listening.as_pubsub();
    subscription.set_read_timeout(Some(TIMEOUT)).unwrap();
    subscription.subscribe("news").unwrap();
    subscription.psubscribe("n*").unwrap();
    let receivers: i64 = connect(server, "").publish("news", "hello").unwrap();
    assert_eq!(receivers, 2);
    for pattern in [false, true] {
        let message = subscription.get_message().unwrap();
        assert_eq!((message.from_pattern(), message.get_payload::<String>().unwrap().as_str()), (pattern, "hello"));
    }
}
