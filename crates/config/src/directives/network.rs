//! Addresses, ports and sockets, and the threads that serve them.

use std::time::Duration;

use crate::config::Config;
use crate::declaration::directives;
use crate::quantity::{INT, decimal, octal};
use crate::spec::{Apply, Flags, Form, Lines, NO_UNIT, Refusal, kept};
use crate::text::Text;

directives! {
    pub struct Network in Config.network;

    /// The addresses to listen on. `*` is all of IPv4, and `::*` all of IPv6. With `-` in front, an address may be
    /// missing.
    ///
    /// Names or addresses, at most 16. With none, the server does not listen.
    pub bind: Vec<Text> = vec!["*".into(), "-::*".into()],
        special("bind", get_bind, set_bind, Lines::Words)
            .is(Flags::MANY)
            .applies(Apply::Listen)
            .takes("up to 16 addresses")
            .is(Flags::ONE_NODE);

    /// The source address of outgoing connections.
    pub source_address: Option<Text> = None,
        text("bind-source-addr").takes("IP address").is(Flags::ONE_NODE);

    /// Refuse clients from other hosts while the user `default` needs no password.
    pub protected_mode: bool = true,
        switch("protected-mode");

    /// The TCP port for clients without TLS. 0 is off.
    pub port: u16 = 6379,
        port("port").applies(Apply::Listen).is(Flags::ONE_NODE);

    /// The connections that the kernel queues until the server accepts them. `net.core.somaxconn` limits it.
    pub tcp_backlog: u32 = 511,
        number("tcp-backlog", decimal(0, INT)).is(Flags::IMMUTABLE).takes("connections");

    /// Listen on this Unix socket, too.
    pub unix_socket: Option<Text> = None,
        text("unixsocket").is(Flags::IMMUTABLE).takes("path");

    /// The permissions of the Unix socket. 0 leaves them to the umask.
    pub unix_socket_mode: u32 = 0,
        number("unixsocketperm", octal(0, 0o777)).is(Flags::IMMUTABLE);

    /// The group of the Unix socket.
    pub unix_socket_group: Option<Text> = None,
        text("unixsocketgroup").is(Flags::IMMUTABLE).later().takes("group name");

    /// Close a client that is idle for this time. 0 is never.
    ///
    /// `None` is never.
    pub timeout: Option<Duration> = None,
        seconds("timeout", 0, INT).is(Flags::AT_PROXIES);

    /// Probe a connection that is silent for this time, to notice a dead peer. 0 is off.
    ///
    /// It is also the time between probes. `None` is off.
    pub keepalive: Option<Duration> = Some(Duration::from_secs(300)),
        seconds("tcp-keepalive", 0, INT).is(Flags::AT_PROXIES);

    /// Mark the packets of the listening sockets (`SO_MARK`), for routing and filters. 0 is no mark.
    pub mark: u32 = 0,
        number("socket-mark-id", decimal(0, u32::MAX as i128)).is(Flags::IMMUTABLE).takes(NO_UNIT);

    /// The threads that serve clients and run commands. 0 is one for each CPU that the process may use, and at most one for
    /// each 128 MiB of its memory.
    pub threads: usize = 0,
        number("network-threads", decimal(0, 1024)).is(Flags::IMMUTABLE.and(Flags::HIDDEN)).ours().takes("threads");

    /// Serve several sockets with one system call, if the kernel allows io_uring.
    pub io_uring: bool = true,
        switch("io-uring").is(Flags::IMMUTABLE.and(Flags::HIDDEN)).ours();

    kept("io-threads", Form::Number(decimal(1, 256)), "1", "`network-threads` sets the number of threads for clients");
    kept("io-threads-do-reads", Form::Switch, "no", "each network thread reads, runs commands and replies")
        .is(Flags::IMMUTABLE);
    kept("io-threads-always-active", Form::Switch, "no", "each network thread does all work for its clients")
        .is(Flags::HIDDEN)
        .later();
    kept(
        "events-per-io-thread",
        Form::Number(decimal(0, INT)),
        "2",
        "each network thread does all work for its clients",
    )
    .is(Flags::HIDDEN)
    .later();
    kept("prefetch-batch-max-size", Form::Number(decimal(0, 128)), "16", PREFETCHES).later();
    kept("lookahead", Form::Number(decimal(1, INT)), "16", PREFETCHES).later();
    kept("max-new-connections-per-cycle", Form::Number(decimal(1, 1000)), "10", ACCEPTS_ALL).later();
    kept("max-new-tls-connections-per-cycle", Form::Number(decimal(1, 1000)), "1", ACCEPTS_ALL).later();
    kept("min-io-threads-avoid-copy-reply", Form::Number(decimal(0, INT)), "7", COPIES).is(Flags::HIDDEN).later();
    kept("min-string-size-avoid-copy-reply", Form::Number(decimal(0, INT)), "16384", COPIES).is(Flags::HIDDEN).later();
    kept("min-string-size-avoid-copy-reply-threaded", Form::Number(decimal(0, INT)), "65536", COPIES)
        .is(Flags::HIDDEN)
        .later();
    kept("mptcp", Form::Switch, "no", NO_MPTCP).is(Flags::IMMUTABLE).later();
    kept("rdma-bind", Form::Words, "", NO_RDMA).is(Flags::MANY).later();
    kept("rdma-port", Form::Number(decimal(0, 65535)), "0", NO_RDMA).later();
    kept("rdma-rx-size", Form::Number(decimal(65536, 16_777_216)), "1048576", NO_RDMA).is(Flags::IMMUTABLE).later();
    kept("rdma-completion-vector", Form::Number(decimal(-1, 1024)), "-1", NO_RDMA).is(Flags::IMMUTABLE).later();
}

const ADDRESSES_MAX: usize = 16;

const NO_MPTCP: &str = "connections are plain TCP";
const NO_RDMA: &str = "RDMA is not supported; clients connect over TCP or a Unix socket";
const ACCEPTS_ALL: &str = "one thread accepts all waiting connections at once";

const COPIES: &str = "the server decides which strings it sends without a copy";
const PREFETCHES: &str = "the server chooses the number of requests to prefetch for";

fn get_bind(config: &Config) -> Vec<u8> {
    let addresses: Vec<&[u8]> = config.network.bind.iter().map(Text::as_bytes).collect();
    addresses.join(&b' ')
}

fn set_bind(config: &mut Config, arguments: &[&[u8]], _: crate::spec::How) -> Result<(), Refusal> {
    if arguments.len() > ADDRESSES_MAX {
        return Err("Too many bind addresses specified.".into());
    }
    let is_empty = arguments == [b""];
    config.network.bind = if is_empty { Vec::new() } else { arguments.iter().map(|&name| name.into()).collect() };
    Ok(())
}
