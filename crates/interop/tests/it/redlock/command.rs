//! Tests `quorate lock` as scripts use it: the environment and exit status of the command, and a lock that is not free
//! or gets lost.

use std::process::{Command, Stdio};

use quorate_interop::cluster::addresses;
use quorate_interop::{Make, Process, Ran, Server, await_that, binary, quorate};

/// Prepares `quorate lock`. The variable lists these servers.
fn prepare(variable: &str, servers: &[&Server], line: &str) -> Command {
    let mut command = quorate(&format!("lock {line}"));
    command.env_remove("QUORATE_LOCK_NODES").env(variable, addresses(servers.iter().copied()).join(","));
    command
}

fn lock(servers: &[Server], line: &str) -> Command {
    prepare("QUORATE_LOCK_NODES", &Vec::from_iter(servers), line)
}

fn three() -> Vec<Server> {
    (0..3).map(|_| Server::start(&[])).collect()
}

/// The standard output belongs to the command.
#[track_caller]
fn require_own_error(ran: &Ran, text: &str) {
    assert!(ran.code == Some(122) && ran.errors.contains(text), "{:?}: {}", ran.code, ran.said());
}

#[test]
fn the_command_runs_under_the_lock_with_its_token_and_ends_with_its_own_status() {
    let servers = three();
    let mut last = 0;
    for _ in 0..3 {
        let script = "echo $TOKEN; \"$0\" lock status r; exit 7";
        let ran = Ran::of(lock(&servers, "r --fence-env TOKEN -- sh -c").arg(script).arg(binary()));
        ran.require(7, "r is held by");
        let token: u64 = ran.out.lines().next().unwrap().parse().unwrap();
        assert!(token > std::mem::replace(&mut last, token), "{token} has not grown");
    }
    Ran::of(&mut lock(&servers, "status r")).require(120, "no majority of the servers");
}

#[test]
fn each_reason_to_run_nothing_has_its_status() {
    let servers = three();
    let run = |line: &str| Ran::of(&mut lock(&servers, line));
    let mut holder = Process::start(&mut lock(&servers, "r -- sleep 60"));
    await_that("a client holds the lock", || run("status r").is_ok());
    let refused = run("r --wait 0 -- true");
    assert!(
        refused.code == Some(120) && refused.errors.contains("2 are needed") && refused.errors.contains(" no"),
        "{refused}"
    );
    // A `quorate lock` that gets SIGTERM ends its command and releases the lock.
    holder.signal("-TERM");
    assert_eq!(holder.await_end(), Some(128 + 15));

    let cases =
        [("r -- true", 0), ("r -- /nowhere/at-all", 127), ("r --ttl 0s -- true", 122), ("r --ttl x -- true", 2)];
    for (line, code) in cases {
        run(line).require(code, "");
    }
    let cases = [("", "is no address"), ("127.0.0.1:1,127.0.0.1:2", "list 1 or 3"), ("127.0.0.1:1", "refused")];
    for (list, said) in cases {
        require_own_error(&Ran::of(quorate("lock r -- true").env("QUORATE_LOCK_NODES", list)), said);
    }
}

#[test]
fn a_command_whose_lock_is_lost_is_ended() {
    let mut servers = three();
    let mut command = lock(&servers, "r --ttl 500ms --kill-after 100ms -- sh -c");
    command.arg("trap '' TERM; echo started; while :; do sleep 0.05; done");
    let mut holder = Process::start(command.stdout(Stdio::piped()).stderr(Stdio::piped()));
    std::io::Read::read_exact(holder.stdout.as_mut().unwrap(), &mut [0; "started".len()]).unwrap();
    // While the servers answer, the command must run well beyond the TTL of 500 ms.
    Ran::of(&mut lock(&servers, "r --wait 1500ms -- true")).require(120, "");
    servers.truncate(1);
    assert_eq!(holder.await_end(), Some(121));
    let errors = std::io::read_to_string(holder.stderr.take().unwrap()).unwrap();
    assert!(errors.contains("is lost"), "{errors}");
}

#[test]
fn a_lock_on_a_durable_shard_outlives_its_primary() {
    const DURABLE: &str = "sync-replication yes";
    let primary = Server::configured(Make::Ours, DURABLE);
    let replicas = [(); 2].map(|()| primary.replica(DURABLE));
    primary.await_info("sync_repl_members", "3");
    await_that("the successor knows that it has all writes", || crate::durable::is_complete(&replicas[0]));
    let lock = |line: &str| prepare("QUORATE_LOCK_SHARD", &[&replicas[0], &primary, &replicas[1]], line);
    let run = |line: &str| Ran::of(&mut lock(line));
    let token = || run("r -- printenv FENCING_TOKEN").must().trim().parse::<u64>().unwrap();
    let first = token();
    let mut holder = Process::start(&mut lock("r -- sleep 60"));
    await_that("a client holds the lock", || run("status r").is_ok());

    primary.signal("-KILL");
    await_that("the primary has ended", || primary.try_ask("PING").is_empty());
    replicas[0].order("REPLICAOF NO ONE");
    await_that("the new primary knows the lock", || run("status r").is_ok());
    run("r --wait 0 -- true").require(120, "");
    holder.signal("-TERM");
    assert_eq!(holder.await_end(), Some(128 + 15));
    assert!(token() > first, "the fencing token must grow");

    // Without durable writes, a failover could lose the lock.
    let alone = Server::start(&[]);
    require_own_error(&run(&format!("--shard {} r -- true", alone.address())), "sync-replication yes");
}

#[test]
fn a_silent_minority_does_not_delay_the_command() {
    let servers = three();
    servers[0].signal("-STOP");
    let began = std::time::Instant::now();
    Ran::of(&mut lock(&servers, "r -- true")).require(0, "");
    quorate_interop::assert_in_time!(began.elapsed().as_secs() < 4, "it has waited for the timeout of a connection");
}

#[test]
fn a_server_that_returns_with_another_password_stops_no_job() {
    let servers = three();
    servers[2].order("CONFIG SET requirepass other");
    assert!(lock(&servers, "r -- true").status().unwrap().success());
    servers[1].order("CONFIG SET requirepass other");
    assert_eq!(lock(&servers, "r -- true").status().unwrap().code(), Some(122));
}

#[test]
fn servers_without_files_may_restart_in_turn_between_two_extensions() {
    let mut servers = three();
    let _holder = Process::start(&mut lock(&servers, "r --ttl 10m -- sleep 600"));
    let has_lock = |server: &Server| server.try_ask("EXISTS r") == "1";
    await_that("all have the lock", || servers.iter().all(has_lock));
    for index in 0..3 {
        servers[index].kill();
        await_that("the others have the lock", || servers.iter().filter(|server| has_lock(server)).count() == 2);
        servers[index].restart();
        await_that("the returned server has the lock", || has_lock(&servers[index]));
    }
}
