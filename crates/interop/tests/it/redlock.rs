//! Tests several libraries that lock one resource at the same time: redlock-py, npm's redlock and ours. They use five
//! Redis servers, and then five of ours.
//!
//! One more server, the witness, counts the holders: there must never be two. Our holders also write to a store that
//! compares fencing tokens, and it must refuse none. Every contender must get all its critical sections.

mod command;
mod node;

use std::process::Command;
use std::time::{Duration, Instant};

use quorate_interop::{Make, Process, Server, pause, peers, setting, tests};
use quorate_redlock::{RedLock, Retry, fenced};
use redis::AsyncCommands;

const TTL: Duration = Duration::from_secs(10);
/// Time limit of the whole test. It is long, because the machine may be busy.
const CONTENTION_LIMIT: Duration = Duration::from_secs(300);
const CONTENDERS: u64 = 4;

fn others() -> Vec<(&'static str, Command)> {
    let redlock_py = peers::python("redlock", "redlock_py.py").map(|program| ("redlock-py", program));
    let redlock_js = peers::node("redlock", "redlock.js").map(|program| ("redlock of npm", program));
    redlock_py.into_iter().chain(redlock_js).collect()
}

tests! {
    nobody_meets_anybody_inside_over_real_servers => contend(Make::Redis, &[]);
    nobody_meets_anybody_inside_over_ours => contend(Make::Ours, &["--io-threads", "1"]);
}

fn contend(make: Make, options: &[&str]) {
    let Some(servers) = (0..6).map(|_| Server::of(make, options)).collect::<Option<Vec<_>>>() else { return };
    let (witness, nodes) = servers.split_first().unwrap();
    let ports: Vec<String> = nodes.iter().map(|node| node.port().to_string()).collect();
    let others = others();
    let parties = others.len() as u64 + 1;
    // `cargo xtask long` raises the number of critical sections.
    let share = setting("QUORATE_SECTIONS", 1000).div_ceil(parties).next_multiple_of(CONTENDERS);
    let started = Instant::now();
    let arguments = [&[witness.port().to_string(), share.to_string()], &ports[..]].concat();
    let start = |(name, mut program): (_, Command)| (name, Process::start(program.args(&arguments)));
    let programs = Vec::from_iter(others.into_iter().map(start));
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async {
        tokio::time::timeout(CONTENTION_LIMIT, ours(witness, nodes, share)).await.expect("clients hang")
    });
    println!("our clients are done after {:.1?}", started.elapsed());
    for (name, mut program) in programs {
        while !program.has_ended() {
            assert!(started.elapsed() < CONTENTION_LIMIT, "{name} hangs");
            pause();
        }
        assert_eq!(program.await_end(), Some(0), "{name} fails");
        println!("{name} is done after {:.1?}", started.elapsed());
    }
    let counts = witness.ask("MGET sections overlaps inside").replace("nil", "0");
    assert_eq!(counts, format!("[{} 0 0]", share * parties));
}

async fn ours(witness: &Server, nodes: &[Server], share: u64) {
    let retry = Retry { delay: Duration::from_millis(2), jitter: Duration::from_millis(4) };
    let addresses = nodes.iter().map(|node| node.address().to_string());
    let redlock =
        RedLock::builder().nodes(addresses).fenced(true).retry(retry).wait(CONTENTION_LIMIT).connect().await.unwrap();
    let client = redis::Client::open(format!("redis://{}", witness.address())).unwrap();
    let mut contenders = Vec::new();
    for _ in 0..CONTENDERS {
        let redlock = redlock.clone();
        let mut witness = client.get_multiplexed_async_connection().await.unwrap();
        fenced::load(&mut witness).await.unwrap();
        contenders.push(tokio::spawn(async move {
            for _ in 0..share / CONTENDERS {
                let lock = redlock.lock("shared", TTL).await.unwrap();
                let inside: u64 = witness.incr("inside", 1).await.unwrap();
                if inside != 1 {
                    let () = witness.incr("overlaps", 1).await.unwrap();
                }
                let is_newest = fenced::set(&mut witness, "state", "ours", lock.fence().unwrap()).await.unwrap();
                assert!(is_newest, "the store refused the token of the holder");
                let () = witness.incr("sections", 1).await.unwrap();
                let () = witness.decr("inside", 1).await.unwrap();
                assert!(lock.release().await.was_held);
            }
        }));
    }
    for contender in contenders {
        contender.await.unwrap();
    }
}
