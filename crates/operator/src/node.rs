//! Finds the nodes that a command names.

use std::net::{SocketAddr, ToSocketAddrs as _};
use std::time::Duration;

use anyhow::{Context as _, Result};
use quorate_access::{Login, LoginOptions, Target, discovery};
use quorate_topology::Member;

/// How long to try to connect. A host that is gone doesn't answer at all.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay before another request to a node that moves slots. That often ends within milliseconds.
pub(crate) const POLL_PAUSE: Duration = Duration::from_millis(20);

/// The data port of a living node of the target, and the login for all nodes.
pub(crate) fn enter(target: &Target, options: &LoginOptions) -> Result<(SocketAddr, Login)> {
    let entry = discovery::enter(target, &options.login(target)?.with_limit(CONNECT_TIMEOUT))?;
    Ok((entry.connection.peer, entry.login))
}

/// The data port of the one node that the target names.
pub(crate) fn locate(target: &Target, login: &Login) -> Result<SocketAddr> {
    Ok(discovery::enter_one(target, login)?.connection.peer)
}

/// The address in a line of CLUSTER NODES, as `host:port`.
pub(crate) fn place(line: &Member) -> Option<String> {
    if line.has("noaddr") { None } else { line.address.as_ref().map(ToString::to_string) }
}

/// The address of a node for people, with the name of its host if it has one. The address stays the first word, as for redis-cli.
pub(crate) fn label(address: String, hostname: Option<&str>) -> String {
    match hostname {
        Some(name) => format!("{address} ({name})"),
        None => address,
    }
}

/// Resolves `host:port`.
///
/// # Errors
/// The text has another form, or the host is unknown.
pub(crate) fn address(named: &str) -> Result<SocketAddr> {
    let mut found = named.to_socket_addrs().with_context(|| format!("can't resolve {named} as HOST:PORT"))?;
    found.next().with_context(|| format!("{named} has no address"))
}

#[cfg(test)]
pub(crate) mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::TcpListener;
    use std::thread;

    use quorate_access::Connection;

    use super::*;

    /// Starts a server that gives these answers to its first client, one for each request.
    pub(crate) fn answering(answers: Vec<String>) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("its address");
        thread::spawn(move || {
            let (mut socket, _) = listener.accept().expect("a client");
            for answer in answers {
                if socket.read(&mut [0; 512]).expect("a request") > 0 {
                    socket.write_all(answer.as_bytes()).expect("a client that listens");
                }
            }
        });
        address
    }

    #[test]
    fn a_node_that_loads_its_data_is_asked_again() {
        let address = answering(vec!["-LOADING Redis is loading the dataset in memory\r\n".into(), "+OK\r\n".into()]);
        let mut node = Connection::open_patient(address, &Login::default()).expect("it listens");
        assert_eq!(node.say("CLUSTER FORGET x").expect("it has loaded"), "OK");
    }
}
