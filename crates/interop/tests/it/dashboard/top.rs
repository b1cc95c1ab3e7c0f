//! Tests `quorate top` in a pseudo-terminal: it shows a deployment live, fits every size, and restores the terminal
//! whenever it ends.

use std::process::Command;

use quorate_interop::pseudo_terminal::PseudoTerminal;
use quorate_interop::{Make, Ran, Server, quorate};

const STANDARD: (u16, u16) = (80, 24);

fn top(address: &str) -> Command {
    // Nodes on a busy machine may answer late.
    quorate(&format!("top --timeout 8000 {address}"))
}

#[test]
fn a_deployment_is_waited_for_and_shown_as_it_changes() {
    let mut primary = Server::configured(Make::Ours, "");
    primary.kill();
    let mut terminal = PseudoTerminal::start(&top(&primary.address().to_string()), STANDARD);
    terminal.await_text("unreachable");
    primary.restart();
    terminal.await_text("healthy");
    let mut replica = primary.replica("");
    terminal.await_text("2 nodes, nothing is wrong");
    terminal.await_text("healthy");
    terminal.await_text(&format!("   127.0.0.1:{}", replica.port()));
    primary.order("SET a 1");
    terminal.await_text(" 1 key ");
    terminal.press("j\r");
    terminal.await_text(&format!("replica of 127.0.0.1:{}", primary.port()));
    terminal.press("\x1b");
    terminal.await_text("ops/s");
    terminal.resize(30, 8);
    terminal.await_text("node");
    terminal.resize(140, 40);
    terminal.await_text("program");
    replica.kill();
    terminal.await_text("does not answer: connection refused");
    terminal.await_text("1 of 2 nodes answer");
    terminal.press("q");
    assert!(terminal.end().success());
}

#[test]
fn the_terminal_is_given_back_on_every_way_out() {
    let server = Server::start(&[]);
    let address = server.address().to_string();
    for (signal, status) in [("-TERM", 143), ("-HUP", 129), ("-INT", 130), ("-QUIT", 131)] {
        let mut terminal = PseudoTerminal::start(&top(&address), STANDARD);
        terminal.await_text("healthy");
        terminal.signal(signal);
        assert_eq!(terminal.end().code(), Some(status), "{signal}");
    }
    // In raw mode, Ctrl-C arrives as a key and not as a signal.
    let mut terminal = PseudoTerminal::start(&top(&address), STANDARD);
    terminal.await_text("healthy");
    terminal.press("\x03");
    assert!(terminal.end().success());
    // A wrong argument must be reported before the terminal changes.
    let terminal = PseudoTerminal::start(&top("nowhere"), STANDARD);
    assert_eq!(terminal.end().code(), Some(64));
}

#[test]
fn without_a_terminal_it_says_what_to_use() {
    let ran = Ran::of(&mut top("127.0.0.1:1"));
    assert!(ran.code == Some(1) && ran.errors.contains("quorate status") && ran.out.is_empty(), "{ran}");
}
