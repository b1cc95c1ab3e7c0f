//! Tests `quorate lock` as scripts use it: the environment and exit status of the command, and a lock that is not free
//! or gets lost. The command never runs beside the next holder, whatever happens to `quorate lock`.

use std::io::{BufRead as _, BufReader};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use quorate_interop::certificates::Authority;
use quorate_interop::cluster::addresses;
use quorate_interop::harness::runs::in_parallel;
use quorate_interop::{Make, Process, Ran, Server, assert_contains, await_that, binary, quorate, tool};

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
    let Ran { code, errors, .. } = run("r --wait 0 -- true");
    assert!(code == Some(120) && errors.contains("2 are needed") && errors.contains(" no"), "{code:?}: {errors}");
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
    assert_contains(&std::io::read_to_string(holder.stderr.take().unwrap()).unwrap(), &["is lost"]);
}

#[test]
fn a_lock_on_a_durable_shard_outlives_its_primary() {
    let [primary, replicas @ ..] = crate::durable::shard::<3>("");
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

/// Runs a script under the lock. Returns `quorate lock`, and a function that reads the script's next line.
fn hold(servers: &[Server], options: &str, script: &str) -> (Process, impl FnMut() -> String + use<>) {
    let mut command = quorate(&format!("lock --nodes {} {options} --", addresses(servers).join(",")));
    let mut holder = Process::start(command.args(["sh", "-c", script]).process_group(0).stdout(Stdio::piped()));
    let mut lines = BufReader::new(holder.stdout.take().unwrap()).lines();
    (holder, move || lines.next().expect("the script runs").unwrap())
}

/// The letter of a process' state; `None` if it has ended.
fn state(pid: &str) -> Option<char> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    text.rsplit_once(") ")?.1.chars().next().filter(|state| !"ZX".contains(*state))
}

#[test]
fn the_command_has_ended_when_the_next_holder_begins() {
    let servers = [Server::start(&[])];
    // The process that counts is a child of the command, and only KILL ends it.
    let stubborn = "trap '' TERM TSTP; sleep 100 & echo $!; wait";
    let play = |signal: &str| {
        let (mut holder, mut next_line) = hold(&servers, &format!("{signal} --ttl 3s"), stubborn);
        let pid = next_line();
        holder.signal(&format!("-{signal}"));
        let look = format!("cat /proc/{pid}/status 2>/dev/null; true");
        let seen = Ran::of(lock(&servers, &format!("{signal} --wait 60s -- sh -c")).arg(look)).must();
        assert!(!seen.contains("(sleeping)") && !seen.contains("(stopped)"), "after {signal}: {seen}");
        if matches!(signal, "STOP" | "TSTP") {
            holder.signal("-CONT");
            assert_eq!(holder.await_end(), Some(121), "{signal}");
        }
    };
    in_parallel(4, vec!["KILL", "STOP", "TSTP", "VTALRM"], play);
}

#[test]
fn signals_reach_the_command_and_leave_it_the_lock() {
    let servers = [Server::start(&[])];
    // The shell counts by itself. The signals go to its whole group, and would end `seq`.
    let script = "for s in USR1 USR2 ALRM; do trap \"echo $s\" $s; done; i=0; echo $$; \
                  while [ $((i += 1)) -le 600 ]; do sleep .1; done 2>&-";
    let (mut holder, mut next_line) = hold(&servers, "r --ttl 10m", script);
    let pid = next_line();
    holder.signal("-TSTP");
    let wrapper = holder.id().to_string();
    // A shell stays in the state D if its child was stopped before the exec.
    await_that("both are stopped", || state(&wrapper) == Some('T') && matches!(state(&pid), Some('T' | 'D')));
    holder.signal("-CONT");
    for signal in ["USR1", "USR2", "ALRM"] {
        holder.signal(&format!("-{signal}"));
        assert_eq!(next_line(), signal);
    }
    Ran::of(&mut lock(&servers, "r --wait 0 -- true")).require(120, "");
    holder.signal("-TERM");
    assert_eq!(holder.await_end(), Some(128 + 15));
}

#[test]
fn a_lock_is_taken_over_tls() {
    let authority = Authority::with_both();
    let (_server, port) = authority.start(Make::Ours, &[]).unwrap();
    let [trusted, certificate, key] = ["ca.crt", "client.crt", "client.key"].map(|name| authority.path(name));
    let lock = format!("lock r --nodes rediss://127.0.0.1:{port} --cert {certificate} --key {key}");
    tool(&format!("{lock} --cacert {trusted} -- true")).must();
    assert_eq!(tool(&format!("{lock} -- true")).code, Some(122), "the system does not know this authority");
}
