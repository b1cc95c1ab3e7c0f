//! A server in a process of its own, and its replies as text.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::str::FromStr;
use std::time::{Duration, Instant};

use quorate_client::Client;
use quorate_resp::Reply;

/// A test fails if a step takes longer than this. Only a hanging server should, also on an overloaded machine.
const SLOWEST_STEP: Duration = Duration::from_secs(30);

/// A running server. It ends when this is dropped.
pub(crate) struct Server {
    process: Child,
    address: SocketAddr,
    _folder: tempfile::TempDir,
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Server {
    /// Starts a server with these arguments, and waits until it listens.
    pub(crate) fn start(arguments: &[&str]) -> Server {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, quorate_stdx::free_port()));
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
        command.args(["server", "--port", &address.port().to_string(), "--save", "", "--dir"]);
        command.arg(folder.path()).args(arguments);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let process = command.spawn().expect("the server was built for this test");
        let mut server = Server { process, address, _folder: folder };
        await_that("the server listens", || {
            assert!(server.process.try_wait().is_ok_and(|ended| ended.is_none()), "the server has ended");
            Client::connect(address, SLOWEST_STEP).is_ok_and(|mut client| client.call(&["PING"]).is_ok())
        });
        server
    }

    pub(crate) fn connect(&self) -> Client {
        Client::connect(self.address, SLOWEST_STEP).expect("the server listens")
    }

    /// Opens a TCP connection without a protocol client.
    pub(crate) fn connect_plainly(&self) -> TcpStream {
        let socket = TcpStream::connect(self.address).expect("the server listens");
        socket.set_read_timeout(Some(SLOWEST_STEP)).expect("a time limit");
        socket
    }
}

/// Runs a command and returns its reply as text.
pub(crate) fn run(client: &mut Client, words: &[&str]) -> String {
    show(&client.call(words).expect("a reply"))
}

/// Sends a command behind those that were pushed, and does not wait for a reply.
pub(crate) fn send(client: &mut Client, words: &[&str]) {
    client.push(words);
    client.flush().expect("the server reads");
}

/// The next reply as text.
pub(crate) fn receive(client: &mut Client) -> String {
    show(&client.receive().expect("a reply"))
}

pub(crate) fn await_that(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + SLOWEST_STEP;
    while !holds() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        std::thread::yield_now();
    }
}

/// Returns a number from INFO.
pub(crate) fn info<T: FromStr>(client: &mut Client, field: &str) -> T {
    let all = run(client, &["INFO", "everything"]);
    let value = all.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    value.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("INFO has {field}"))
}

/// A reply as text.
fn show(reply: &Reply) -> String {
    match reply {
        Reply::Simple(text) | Reply::Error(text) | Reply::Bulk(text) => String::from_utf8_lossy(text).into_owned(),
        Reply::Int(value) => value.to_string(),
        Reply::Null => "nil".to_owned(),
        Reply::Array(items) => format!("[{}]", items.iter().map(show).collect::<Vec<_>>().join(" ")),
        other => format!("{other:?}"),
    }
}
