//! Tests the lock with real servers, for effects that the simulation doesn't cover.
//!
//! A busy machine may delay any step. So the times here are far longer than a test, unless it waits for their end.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]
#![allow(clippy::disallowed_methods, reason = "the tests do the I/O that the machine must not do")]

use std::time::{Duration, Instant};

use quorate_redlock::test_servers::Servers;
use quorate_redlock::{
    BuildError, Builder, ExtendError, Fault, Guard, LockError, Loss, MAX_TTL, RedLock, Retry, TermsError, Vote,
    WithError,
};
use redis::aio::MultiplexedConnection;

const TTL: Duration = Duration::from_secs(30);
const NODE_TIMEOUT: Duration = Duration::from_secs(20);
/// Ends a wait for something that never comes.
const TIMEOUT: Duration = Duration::from_secs(60);
/// With these pauses, only a notification can wake a waiter.
const NO_RETRY: Retry = Retry { delay: MAX_TTL, jitter: Duration::ZERO };

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn patient(nodes: Vec<String>) -> Builder {
    RedLock::builder().nodes(nodes).node_timeout(NODE_TIMEOUT).wait(TIMEOUT)
}

/// For short TTLs, to which its timeout for a server adapts. It repeats an attempt that was too slow.
fn with_default_timeout(servers: &Servers) -> RedLock {
    RedLock::builder().nodes(servers.addresses()).wait(TIMEOUT).build().unwrap()
}

async fn in_time<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, work).await.expect("it ends")
}

/// Runs a test with `count` servers, on a single-threaded and on a multi-threaded runtime.
fn story(count: usize, tell: impl AsyncFn(&mut Servers, RedLock)) {
    let builders = [tokio::runtime::Builder::new_current_thread, tokio::runtime::Builder::new_multi_thread];
    for builder in builders {
        let Some(mut servers) = Servers::start(count) else { return };
        let runtime = builder().enable_all().build().unwrap();
        runtime.block_on(async {
            let redlock = patient(servers.addresses()).fenced(true).connect().await.unwrap();
            tell(&mut servers, redlock).await;
        });
    }
}

async fn connect(address: &str) -> MultiplexedConnection {
    let client = redis::Client::open(format!("redis://{address}")).unwrap();
    client.get_multiplexed_async_connection().await.unwrap()
}

async fn tell_all(addresses: &[String], cmd: &redis::Cmd) {
    for address in addresses {
        cmd.exec_async(&mut connect(address).await).await.unwrap();
    }
}

/// Acquires a lock that may have been released only a moment ago.
async fn eventually(redlock: &RedLock, resource: &str) -> Guard {
    redlock.request([resource], TTL).wait(TIMEOUT).lock().await.unwrap()
}

/// Repeats a command on each server until its reply satisfies `is_reached`.
async fn until_all<T: redis::FromRedisValue + std::fmt::Debug>(
    servers: &Servers,
    cmd: &redis::Cmd,
    is_reached: impl Fn(&T) -> bool,
) {
    for address in servers.addresses() {
        let mut connection = connect(&address).await;
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let seen: T = cmd.query_async(&mut connection).await.unwrap();
            if is_reached(&seen) {
                break;
            }
            assert!(Instant::now() < deadline, "{address} stays at {seen:?}");
            tokio::task::yield_now().await;
        }
    }
}

async fn until_free(servers: &Servers, resource: &str) {
    until_all(servers, redis::cmd("EXISTS").arg(resource), |exists: &bool| !exists).await;
}

#[test]
fn one_holds_and_the_votes_say_why_another_does_not() {
    story(3, async |_servers, redlock| {
        let lock = redlock.lock("r", TTL).await.unwrap();
        assert!(lock.is_valid() && lock.valid_for() < TTL && lock.attempts() == 1);
        let Err(LockError::NotAcquired { votes, attempts: 1, .. }) = redlock.try_lock("r", TTL).await else {
            panic!("two hold it");
        };
        assert!(votes.0.iter().filter(|(_, vote)| *vote == Vote::No).count() >= 2, "{votes}");
        let release = lock.release().await;
        assert!(release.was_held && release.votes.yes() >= 2);
        eventually(&redlock, "r").await.release().await;
    });
}

#[test]
fn tokens_grow_from_holder_to_holder_though_minorities_crash_and_forget() {
    story(5, async |servers, redlock| {
        let mut last = 0;
        for round in 0..20 {
            let lock = eventually(&redlock, "r").await;
            let fence = lock.fence().unwrap();
            assert!(fence > last, "{fence} after {last}");
            last = fence;
            lock.release().await;
            if round % 4 == 0 {
                servers.restart(round / 4 % 5, &[]);
                servers.restart((round / 4 + 1) % 5, &[]);
            }
        }
    });
}

#[test]
fn the_store_refuses_a_token_that_is_older_than_one_it_has_seen() {
    story(1, async |servers, _| {
        use quorate_redlock::fenced::{del, load, set};
        let mut store = connect(&servers.addresses()[0]).await;
        load(&mut store).await.unwrap();
        assert!(set(&mut store, "k", "new", 9).await.unwrap());
        assert!(!set(&mut store, "k", "old", 8).await.unwrap());
        assert!(set(&mut store, "k", "again", 9).await.unwrap());
        assert!(!del(&mut store, "k", 8).await.unwrap());
        assert!(del(&mut store, "k", 10).await.unwrap());
        for token in ["x", "-1", "1.5", "9007199254740992"] {
            let mut call = redis::cmd("FCALL");
            call.arg("fenced_set").arg(2).arg("k").arg("k:fence").arg("v").arg(token);
            let refused: redis::RedisResult<bool> = call.query_async(&mut store).await;
            assert!(refused.unwrap_err().to_string().contains("whole number"), "{token}");
        }
    });
}

#[test]
fn several_resources_are_locked_together_or_not_at_all() {
    story(3, async |servers, redlock| {
        let one = redlock.lock("b", TTL).await.unwrap();
        assert!(redlock.request(["a", "b", "c"], TTL).wait(Duration::ZERO).lock().await.is_err());
        until_free(servers, "a").await;
        let fence = one.fence().unwrap();
        one.release().await;
        let all = redlock.lock_many(["c", "b", "a", "b"], TTL).await.unwrap();
        assert!(all.fence().unwrap() > fence);
        for resource in ["a", "b", "c"] {
            assert!(redlock.try_lock(resource, TTL).await.is_err(), "{resource} is free");
        }
        assert!(all.release().await.was_held);
    });
}

#[test]
fn dropping_gives_back_at_any_moment() {
    story(3, async |servers, redlock| {
        drop(redlock.lock("r", TTL).await.unwrap());
        eventually(&redlock, "r").await.release().await;
        // Cancel the acquisition after this number of steps.
        for steps in 0..40 {
            let mut asking = Box::pin(redlock.lock("r", TTL));
            for _ in 0..steps {
                tokio::select! {
                    biased;
                    _ = &mut asking => break,
                    () = tokio::task::yield_now() => {}
                }
            }
        }
        until_free(servers, "r").await;
    });
}

#[test]
fn a_waiter_wakes_when_the_lock_is_released() {
    story(3, async |servers, _| {
        let redlock = patient(servers.addresses()).retry(NO_RETRY).wait(MAX_TTL).build().unwrap();
        for is_fair in [false, true] {
            let lock = redlock.request(["r"], TTL * 10).fair(is_fair).lock().await.unwrap();
            let waiting = tokio::spawn(redlock.request(["r"], TTL).fair(is_fair).lock());
            let listeners = |seen: &(String, i64)| seen.1 > 0;
            until_all(servers, redis::cmd("PUBSUB").arg("NUMSUB").arg("redlock:released:r"), listeners).await;
            lock.release().await;
            in_time(waiting).await.unwrap().unwrap().release().await;
        }
    });
}

#[tokio::test]
async fn a_waiter_wakes_when_another_library_releases_if_the_server_tells_of_keys() {
    let Some(servers) = Servers::start_with(3, &["--notify-keyspace-events", "KA"]) else { return };
    let redlock = patient(servers.addresses()).retry(NO_RETRY).wait(MAX_TTL).build().unwrap();
    tell_all(&servers.addresses(), redis::cmd("SET").arg("r").arg("theirs")).await;
    let waiting = tokio::spawn(redlock.request(["r"], TTL).lock());
    let listeners = |seen: &(String, i64)| seen.1 > 0;
    until_all(&servers, redis::cmd("PUBSUB").arg("NUMSUB").arg("__keyspace@0__:r"), listeners).await;
    tell_all(&servers.addresses(), redis::cmd("DEL").arg("r")).await;
    in_time(waiting).await.unwrap().unwrap().release().await;
}

#[test]
fn those_who_wait_in_order_get_it_in_order() {
    story(3, async |servers, redlock| {
        let holder = redlock.request(["r"], TTL).fair(true).lock().await.unwrap();
        let (sender, mut order) = tokio::sync::mpsc::unbounded_channel();
        let mut waiters = Vec::new();
        for number in 0..6 {
            let redlock = redlock.clone();
            let sender = sender.clone();
            waiters.push(tokio::spawn(async move {
                let lock = redlock.request(["r"], TTL).fair(true).wait(TIMEOUT).lock().await.unwrap();
                sender.send(number).unwrap();
                lock.release().await;
            }));
            let has_come = |length: &usize| *length > number;
            until_all(servers, redis::cmd("ZCARD").arg("redlock:queue:r"), has_come).await;
        }
        holder.release().await;
        for waiter in waiters {
            waiter.await.unwrap();
        }
        let seen: Vec<usize> = std::iter::from_fn(|| order.try_recv().ok()).collect();
        assert_eq!(seen, [0, 1, 2, 3, 4, 5]);
    });
}

#[test]
fn a_dead_and_a_hung_server_cost_no_lock() {
    story(5, async |servers, redlock| {
        servers.hang(0, true);
        servers.kill(1);
        // This never ends in time if each lock waits for the hung server.
        in_time(async {
            for _ in 0..20 {
                redlock.lock("r", TTL).await.unwrap().release().await;
            }
        })
        .await;
        servers.hang(2, true);
        let error = with_default_timeout(servers).try_lock("r", TTL).await.unwrap_err().to_string();
        assert!(error.contains("no answer in time") && error.contains("3 are needed"), "{error}");
        servers.hang(0, false);
        servers.hang(2, false);
        servers.restart(1, &[]);
        // The hung servers granted locks in the meantime, which are released after they resume.
        until_free(servers, "r").await;
        eventually(&redlock, "r").await.release().await;
    });
}

#[test]
fn an_extension_keeps_what_is_ours_and_revives_nothing() {
    story(3, async |servers, redlock| {
        let lock = redlock.lock("r", TTL).await.unwrap();
        lock.extend(TTL * 10).await.unwrap();
        assert!(lock.valid_for() > TTL);
        // `extend` returns at a majority. A request that is still on its way would set the key again.
        until_all(servers, redis::cmd("PTTL").arg("r"), |left: &i64| *left > TTL.as_millis() as i64).await;
        // The keys are deleted elsewhere, so there is no lock to extend.
        tell_all(&servers.addresses(), redis::cmd("DEL").arg("r")).await;
        assert_eq!(lock.extend(TTL).await, Err(ExtendError::Lost(Loss::Taken)));
        assert_eq!(lock.lost().await, Loss::Taken);
        assert!(!lock.is_valid());
        until_free(servers, "r").await;

        let lock = with_default_timeout(servers).lock("r", ms(500)).await.unwrap();
        assert_eq!(lock.lost().await, Loss::Expired);
        assert_eq!(lock.extend(TTL).await, Err(ExtendError::Lost(Loss::Expired)));
        until_free(servers, "r").await;
        let lock = redlock.lock("r", TTL).await.unwrap();
        assert!(matches!(lock.extend(Duration::ZERO).await, Err(ExtendError::Terms(TermsError::Ttl { .. }))));
        assert!(lock.is_valid());
    });
}

/// A busy machine may miss an extension, and then needs a longer TTL.
fn growing_ttls() -> impl Iterator<Item = Duration> {
    (0..8).map(|doublings| ms(200 << doublings))
}

#[test]
fn work_outlives_the_ttl() {
    story(3, async |servers, redlock| {
        let number = redlock.request(["r"], TTL).with(|lock| async move { lock.fence() }).await.unwrap();
        assert!(number.is_some());
        for ttl in growing_ttls() {
            let held = with_default_timeout(servers).request(["r"], ttl).extend_for(MAX_TTL).lock().await.unwrap();
            // Another client waits for the lock, and gets it only after its end.
            let waiting = tokio::spawn(redlock.request(["r"], TTL).wait(MAX_TTL).lock());
            let is_lost = tokio::time::timeout(ttl * 4, held.lost()).await.is_ok();
            assert!(!(waiting.is_finished() && held.is_valid()), "two hold it");
            held.release().await;
            in_time(waiting).await.unwrap().unwrap().release().await;
            if !is_lost {
                return;
            }
        }
        panic!("no lock was extended");
    });
}

#[test]
fn work_ends_at_the_cap() {
    story(3, async |servers, _| {
        for ttl in growing_ttls() {
            let begun = Instant::now();
            let request = with_default_timeout(servers).request(["r"], ttl).extend_for(ttl * 3);
            let lost = in_time(request.with(|_| std::future::pending::<()>())).await;
            until_free(servers, "r").await;
            if lost != Err(WithError::Lost(Loss::Expired)) {
                assert_eq!(lost, Err(WithError::Lost(Loss::Capped)));
                assert!(begun.elapsed() >= ttl * 2, "{:?}", begun.elapsed());
                return;
            }
        }
        panic!("no lock has reached its cap");
    });
}

#[test]
fn ttls_of_a_few_milliseconds_are_accepted() {
    story(3, async |servers, _| {
        let redlock = with_default_timeout(servers);
        for ttl in [10, 20, 50, 99].map(ms) {
            match redlock.request(["r"], ttl).wait(ms(500)).lock().await {
                Ok(lock) => {
                    assert!(lock.valid_for() < ttl);
                    assert_eq!(in_time(lock.lost()).await, Loss::Expired);
                }
                // A server has as little as 2 ms, and may miss that in each attempt.
                Err(error) => assert!(matches!(error, LockError::NotAcquired { .. }), "{error}"),
            }
        }
    });
}

/// Repeats a check until it fails. A check passes over a minority that is slow.
async fn complaint<E: ToString>(check: impl AsyncFn() -> Result<(), E>) -> String {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Err(error) = check().await {
            return error.to_string();
        }
        assert!(Instant::now() < deadline, "the check passes");
    }
}

#[test]
fn replicas_and_second_names_of_one_server_are_refused() {
    story(3, async |servers, _| {
        let addresses = servers.addresses();
        let port = addresses[0].rsplit_once(':').unwrap().1.to_owned();
        tell_all(&addresses[2..], redis::cmd("REPLICAOF").arg("127.0.0.1").arg(&port)).await;

        let redlock = patient(addresses.clone()).connect().await.unwrap();
        let refused = complaint(async || redlock.check().await).await;
        let reason = format!("{} is a replica of 127.0.0.1:{port}; list independent primaries only", addresses[2]);
        assert_eq!(refused, reason);
        // The replica has no vote, but two of three servers are a majority.
        redlock.lock("r", TTL).await.unwrap().release().await;

        let twice = [addresses[0].clone(), addresses[1].clone(), format!("localhost:{port}")];
        let refused = complaint(async || patient(twice.to_vec()).connect().await.map(drop)).await;
        assert!(refused.contains("is the same server as number"), "{refused}");
    });
}

#[test]
fn a_primary_that_becomes_a_replica_loses_its_vote() {
    story(3, async |servers, redlock| {
        redlock.lock("r", TTL).await.unwrap().release().await;
        let addresses = servers.addresses();
        let port = addresses[0].rsplit_once(':').unwrap().1.to_owned();
        tell_all(&addresses[1..], redis::cmd("REPLICAOF").arg("127.0.0.1").arg(&port)).await;
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let error = redlock.try_lock("r", TTL).await.unwrap_err();
            let LockError::NotAcquired { votes, .. } = error else { panic!("{error}") };
            let is_known = |(_, vote): &&(String, Vote)| matches!(vote, Vote::Failed(Fault::Replica { .. }));
            if votes.0.iter().filter(is_known).count() == 2 {
                break;
            }
            assert!(Instant::now() < deadline, "{votes}");
        }
    });
}

#[tokio::test]
async fn wrong_passwords_and_ttls_are_refused_with_the_remedy() {
    let Some(servers) = Servers::start_with(3, &["--requirepass", "secret"]) else { return };
    let with = |password: &str| -> Vec<String> {
        servers.addresses().iter().map(|address| format!("redis://:{password}@{address}")).collect()
    };
    for nodes in [with("wrong"), servers.addresses()] {
        let error = RedLock::builder().nodes(nodes.clone()).connect().await.err().unwrap();
        assert!(matches!(&error, BuildError::Check(check) if matches!(check.0[0].1, Fault::Refused(_))), "{error:?}");
        assert!(error.to_string().contains("check the user and password"), "{error}");
        let redlock = patient(nodes).build().unwrap();
        let error = redlock.try_lock("r", TTL).await.unwrap_err().to_string();
        assert!(error.contains("check the user and password"), "{error}");
    }
    let redlock = patient(with("secret")).connect().await.unwrap();
    assert_eq!(redlock.lock("", TTL).await.unwrap_err(), LockError::NoResource);
    assert_eq!(redlock.lock_many::<String>([], TTL).await.unwrap_err(), LockError::NoResource);
    for ttl in [Duration::ZERO, ms(1), MAX_TTL + ms(1)] {
        assert!(matches!(redlock.lock("r", ttl).await.unwrap_err(), LockError::Terms(TermsError::Ttl { .. })));
    }
    redlock.lock("r", TTL).await.unwrap().release().await;
}
