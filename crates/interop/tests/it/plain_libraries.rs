//! Runs unchanged libraries through plain ports, with producers and workers on different nodes.
//!
//! `QUORATE_LIBRARIES` names the libraries, or is `all`. Without it, three of them run.

use std::process::Command;

use quorate_interop::peers::{has_program, node_in, python_in};
use quorate_interop::plain::Nodes;

const PYTHON: [&str; 6] = ["celery", "django_redis", "dramatiq", "huey", "limits", "rq"];
const NODE: [&str; 3] = ["bullmq", "rate-limiter-flexible", "socket.io"];

fn program(library: &str) -> Option<Command> {
    if library == "sidekiq" {
        let mut ruby = Command::new("ruby");
        ruby.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/plain_libraries.rb"));
        return has_program("sidekiq").then_some(ruby);
    }
    let mut program = match NODE.contains(&library) {
        true => node_in("node-jobs", library, "plain_libraries.js")?,
        false => python_in("py-jobs", "huey", "plain_libraries.py")?,
    };
    program.env("PYTHONDONTWRITEBYTECODE", "1").arg(library);
    Some(program)
}

/// Runs the chosen ones of `all`, or `usual` if none are chosen.
fn run(nodes: &Nodes, [producer, worker]: [usize; 2], all: &[&str], usual: &[&str]) {
    let chosen = std::env::var("QUORATE_LIBRARIES").unwrap_or_else(|_| usual.join(","));
    let mut failures = String::new();
    for library in all.iter().filter(|library| chosen == "all" || chosen.split(',').any(|name| name == **library)) {
        let Some(mut program) = program(library) else { continue };
        assert_eq!(nodes.connect(producer).ask("FLUSHALL"), "OK");
        let ended = program.args([producer, worker].map(|node| nodes.plain_ports[node].to_string())).output().unwrap();
        println!("{library}: {}", ended.status);
        if !ended.status.success() {
            failures += &format!("{library}:\n{}\n", String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat()));
        }
    }
    assert!(failures.is_empty(), "{failures}");
}

#[test]
fn libraries_work_through_the_replicas_of_a_primary() {
    run(&Nodes::replicated(2, &[]), [1, 2], &[&PYTHON[..], &NODE, &["sidekiq"]].concat(), &["bullmq", "huey"]);
}

#[test]
fn libraries_work_through_the_nodes_of_a_cluster() {
    run(&Nodes::cluster(3, 0, &[]), [0, 1], &[&PYTHON[..], &NODE, &["sidekiq"]].concat(), &["socket.io"]);
}
