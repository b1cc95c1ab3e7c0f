//! One server or Sentinel of a demonstration.

use std::cell::RefCell;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, ensure};
use quorate_access::{Connection, Login};
use quorate_client::Reply;
use quorate_console::Deployment;
use quorate_topology::Info;
use rustix::process::Signal;

use crate::interrupt::{self, until};
use crate::writer::key;

/// The number of keys in one MGET.
const BATCH: usize = 1_000;

/// The timeout for every command of the demonstration. WAIT gets a shorter one.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Node {
    deployment: Rc<RefCell<Deployment>>,
    pub(crate) port: u16,
    pub(crate) is_alive: bool,
    /// The connection for [`Node::call`], opened when it is needed.
    connection: Option<Connection>,
}

impl Node {
    pub(crate) fn new(deployment: Rc<RefCell<Deployment>>, port: u16) -> Node {
        Node { deployment, port, is_alive: true, connection: None }
    }

    /// Starts the server after a kill.
    pub(crate) fn start_again(&mut self) -> Result<()> {
        self.is_alive = true;
        self.deployment.borrow_mut().restart(self.port)
    }

    pub(crate) fn address(&self) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.port))
    }

    pub(crate) fn await_ready(&mut self) -> Result<()> {
        until(&format!("the server on port {} answers", self.port), || Ok(self.call(&["PING"]).ok().map(drop)))
    }

    /// Sends a command, and returns its reply. An error reply is an error here. After a failure the next call opens a new
    /// connection.
    pub(crate) fn call(&mut self, arguments: &[&str]) -> Result<Reply> {
        // A failover closes connections, so that clients ask for the new primary. So a broken connection is replaced once here.
        let answered = self.connection.take().and_then(|mut open| Some((open.ask(arguments).ok()?, open)));
        let (reply, connection) = match answered {
            Some((reply, open)) => (open.require_success(reply)?, open),
            None => {
                let mut new = Connection::open(&self.address().into(), &Login::default().with_limit(COMMAND_TIMEOUT))?;
                (new.call(arguments)?, new)
            }
        };
        self.connection = Some(connection);
        Ok(reply)
    }

    /// Sends a command that must be answered by `+OK`.
    pub(crate) fn order(&mut self, arguments: &[&str]) -> Result<()> {
        let reply = self.call(arguments)?;
        ensure!(matches!(&reply, Reply::Simple(text) if text.starts_with(b"OK")), "{}: {reply:?}", arguments.join(" "));
        Ok(())
    }

    pub(crate) fn info(&mut self) -> Result<Info> {
        let info = Info::read(&self.call(&["INFO"])?);
        ensure!(info.get("master_repl_offset").is_some(), "INFO has no master_repl_offset");
        Ok(info)
    }

    /// Whether it answers, and is in sync with the server at this port.
    pub(crate) fn follows(&mut self, port: u16) -> bool {
        self.info().is_ok_and(|info| info.is_linked() && info.primary().is_some_and(|primary| primary.port == port))
    }

    /// Reads the numbers from 1 to `acknowledged` back, and returns how many are missing.
    pub(crate) fn missing(&mut self, acknowledged: u64) -> Result<u64> {
        let mut missing = 0;
        for first in (1..=acknowledged).step_by(BATCH) {
            interrupt::check()?;
            let keys = Vec::from_iter((first..=acknowledged).take(BATCH).map(key));
            let reply = self.call(&Vec::from_iter(["MGET"].into_iter().chain(keys.iter().map(String::as_str))))?;
            let values = reply.items();
            ensure!(values.len() == keys.len(), "MGET answers {} of {} values", values.len(), keys.len());
            missing +=
                (first..).zip(values).filter(|(number, found)| found.text() != number.to_string()).count() as u64;
        }
        Ok(missing)
    }

    /// Sends SIGKILL, which resembles a power failure: the server flushes nothing and tells no other node.
    pub(crate) fn kill(&mut self) -> Result<()> {
        self.connection = None;
        self.is_alive = false;
        self.signal(Signal::KILL)
    }

    pub(crate) fn signal(&self, signal: Signal) -> Result<()> {
        self.deployment.borrow().signal(self.port, signal)
    }
}
