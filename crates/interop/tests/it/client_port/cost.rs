//! Measures the cost of the client port. Without `QUORATE_MEASURE`, the tests use a light load, and check all but the times.

use std::io::Write as _;
use std::net::TcpStream;
use std::process::{Command, Stdio};

use quorate_interop::idle::cpu;
use quorate_interop::libraries::{ALL, Rounds, chosen};
use quorate_interop::{Hosts, Ran, Server, Talk, await_that, is_measurement, median, size};

const ONE_THREAD: [&str; 2] = ["--network-threads", "1"];

/// The processor time of all nodes for a GET of `key`, in µs. The load runs on another core than they do.
fn cost_of_get(nodes: &Hosts, port: u16, key: &str, pipeline: usize) -> f64 {
    let requests = size(800, if pipeline == 1 { 40_000 } else { 320_000 });
    let used = || (0..3).map(|node| cpu(nodes.node(node).pid()).as_secs_f64()).sum::<f64>();
    let before = used();
    let options = format!("-c 1 redis-benchmark -p {port} -c 50 -P {pipeline} -n {requests} -r 100000 GET {key}");
    assert!(Command::new("taskset").args(options.split(' ')).stdout(Stdio::null()).status().unwrap().success());
    (used() - before) * 1e6 / f64::from(requests)
}

#[test]
fn a_get_costs_little_more_on_its_own_node_and_about_twice_as_much_from_another_one() {
    let nodes = Hosts::cluster(3, 0, &[&ONE_THREAD[..], &["--plain-pipeline-order", "key"]].concat());
    for node in 0..3 {
        Ran::of(Command::new("taskset").args(["-a", "-p", "-c", "0", &nodes[node].pid().to_string()])).must();
    }
    let normal = nodes.node(0).port();
    let plain = nodes.plain_ports[0];
    let [own, other, any] = ["{b}:__rand_int__", "{a}:__rand_int__", "key:__rand_int__"];
    for key in [own, other, any] {
        let options = format!("-p {plain} -P 64 -n {} -r 100000 SET {key} value", size(3200, 300_000));
        assert!(Command::new("redis-benchmark").args(options.split(' ')).output().unwrap().status.success());
    }

    let mut missed = Vec::new();
    for (case, key, pipeline, most) in [
        ("own key", own, 1, 1.03),
        ("own key", own, 16, 1.03),
        ("forwarded", other, 1, 2.2),
        ("all shards", any, 16, 3.0),
    ] {
        let pair = |_| (cost_of_get(&nodes, normal, own, pipeline), cost_of_get(&nodes, plain, key, pipeline));
        let forwarded = nodes.figure(0, "plain_forwarded_requests");
        let pairs = Vec::from_iter((0..size(1, 11)).map(pair));
        assert_eq!(nodes.figure(0, "plain_forwarded_requests") > forwarded, key != own, "{case}");
        let ratio = median(pairs.iter().map(|(normal, plain)| plain / normal).collect());
        let base = median(pairs.iter().map(|(normal, _)| *normal).collect());
        println!("{case}, pipeline {pipeline}: {ratio:.2} times the {base:.2} µs of the data port");
        if is_measurement() && ratio > most {
            missed.push((case, pipeline));
        }
    }
    assert_eq!(missed, []);
}

/// `QUORATE_BINARY` lets it compare two builds, and `QUORATE_LIBRARIES` names some libraries.
#[test]
fn each_library_does_its_jobs_on_three_shards() {
    let jobs = size(10, 100);
    for library in chosen(size(&["huey"][..], &ALL)) {
        let nodes = Hosts::cluster(3, 0, &ONE_THREAD);
        let ports = [nodes.plain_ports[0], nodes.plain_ports[1]];
        let Some(mut rounds) = Rounds::start(&library, ports, jobs, false) else { continue };
        let seconds = median((0..size(1, 7)).map(|_| rounds.next_round()).collect());
        println!("{library}: {:.0} jobs/s", jobs as f64 / seconds);
    }
}

#[test]
fn after_the_balance_job_queues_reach_half_of_their_rate_on_one_server() {
    let jobs = size(40, 200);
    let rate = |rounds: &mut Rounds| jobs as f64 / median((0..size(1, 9)).map(|_| rounds.next_round()).collect());
    let share = |library: &str| {
        let server = Server::start(&ONE_THREAD);
        let alone = rate(&mut Rounds::start(library, [server.port(); 2], jobs, false)?);

        let nodes = Hosts::cluster(3, 0, &[&ONE_THREAD[..], &["--cluster-balance", "yes"]].concat());
        nodes.node(0).order("CLUSTER SETBALANCE PAUSE");
        let mut rounds = Rounds::start(library, [nodes.plain_ports[0], nodes.plain_ports[1]], jobs, false)?;
        let before = rate(&mut rounds);
        nodes.node(0).order("CLUSTER SETBALANCE RESUME");
        let spanning = || (0..2).map(|node| nodes.figure(node, "plain_spanning_requests")).sum::<u64>();
        await_that("hardly any request spans shards", || {
            let earlier = spanning();
            for _ in 0..2 {
                rounds.next_round();
            }
            spanning() - earlier < jobs as u64 / 20
        });
        let after = rate(&mut rounds);
        println!("{library}: {alone:.0} jobs/s on one server, {before:.0} before the balancer, {after:.0} after it");
        Some(after / alone)
    };
    let shares = Vec::from_iter(size(&["celery"][..], &["celery", "sidekiq"]).iter().copied().filter_map(share));
    assert!(!is_measurement() || shares.iter().all(|share| *share >= 0.5));
}

#[test]
fn clients_of_a_shard_that_hangs_take_a_bounded_part_of_the_memory() {
    let count: u64 = size(400, 10_000);
    let nodes = Hosts::cluster(3, 0, &[&ONE_THREAD[..], &["--maxclients", "6000"]].concat());
    nodes.connect(0).order("MSET k{a} 1 k{b} 2 k{c} 3");
    let resident = || (nodes.node(0).peak_memory() >> 10) + (nodes.node(1).peak_memory() >> 10);
    let before = resident();
    nodes.signal(2, "STOP");

    // Each client sends more than its gateway may keep. The kernel has the rest.
    let value = "v".repeat(1000);
    let pipeline = format!("*3\r\n$3\r\nSET\r\n$4\r\nk{{a}}\r\n$1000\r\n{value}\r\n").repeat(200);
    let connect = |number: u64| {
        let mut stream = TcpStream::connect(("127.0.0.1", nodes.plain_ports[number as usize % 2])).unwrap();
        stream.set_nonblocking(true).unwrap();
        let sent = stream.write(pipeline.as_bytes()).unwrap_or(0);
        (stream, sent)
    };
    let (clients, sent): (Vec<_>, Vec<_>) = (0..count).map(connect).unzip();
    let read = || (0..2).map(|node| nodes.figure(node, "total_net_input_bytes")).sum::<u64>();
    let least: u64 = sent.iter().map(|sent| (*sent as u64).min(64 << 10)).sum();
    await_that("the gateways have read all that they may", || read() >= least);
    assert_eq!(nodes.connect(0).ask("MGET k{b} k{c}"), "[2 3]");
    if is_measurement() {
        // When requests give up, the gateways read further ones, and open their links again.
        await_that("each client has an error", || clients.iter().all(|client| client.peek(&mut [0]).is_ok()));
    }

    let grown = resident() - before;
    println!("{count} clients have sent {} MiB, and take {} MiB", sent.iter().sum::<usize>() >> 20, grown >> 10);
    // Each of the two gateways also fills its link.
    assert!(grown <= count * 140 + 2 * (64 << 10), "{grown} KiB");
}
