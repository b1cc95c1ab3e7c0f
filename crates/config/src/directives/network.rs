//! Addresses, ports and sockets, and the threads that serve them.

use std::time::Duration;

use crate::config::{Config, from_seconds, seconds, unless_zero};
use crate::quantity::{INT, decimal, octal};
use crate::spec::{Apply, Flags, Form, Lines, NO_UNIT, Refusal, Spec, kept, number, special, switch, text};
use crate::text::{Text, shown};

#[derive(Debug, Clone, PartialEq)]
pub struct Network {
    /// `bind`: names or addresses to listen on, at most 16; with none, the server does not listen. With a `-` in front,
    /// a missing address is no error. `*` means all IPv4 addresses, `::*` all IPv6 addresses.
    pub bind: Vec<Text>,
    /// `bind-source-addr`: the source address of outgoing connections.
    pub source_address: Option<Text>,
    /// `protected-mode`: serve only local clients while there is no password.
    pub protected_mode: bool,
    /// `port`; 0 disables it.
    pub port: u16,
    /// `tcp-backlog`: connections that the kernel queues until the server accepts them.
    pub tcp_backlog: u32,
    /// `unixsocket`: the path of the Unix socket.
    pub unix_socket: Option<Text>,
    /// `unixsocketperm`: the permissions of the socket file; 0 leaves them to the umask.
    pub unix_socket_mode: u32,
    /// `unixsocketgroup`: the group of the socket file.
    pub unix_socket_group: Option<Text>,
    /// `timeout`: time after which an idle client is disconnected; `None` means never.
    pub timeout: Option<Duration>,
    /// `tcp-keepalive`: time between probes of a silent connection; `None` disables probes.
    pub keepalive: Option<Duration>,
    /// `socket-mark-id`: the mark on packets of the server's sockets (`SO_MARK`); 0 for none.
    pub mark: u32,
    /// `network-threads`: threads that serve clients; 0 for one thread for each CPU that the process may use.
    pub threads: usize,
    /// `io-uring`: whether threads serve several sockets with one system call, where the kernel allows that.
    pub io_uring: bool,
}

impl Default for Network {
    fn default() -> Network {
        Network {
            bind: vec!["*".into(), "-::*".into()],
            source_address: None,
            protected_mode: true,
            port: 6379,
            tcp_backlog: 511,
            unix_socket: None,
            unix_socket_mode: 0,
            unix_socket_group: None,
            timeout: None,
            keepalive: Some(Duration::from_secs(300)),
            mark: 0,
            threads: 0,
            io_uring: true,
        }
    }
}

const ADDRESSES_MAX: usize = 16;

const NO_MPTCP: &str = "connections are plain TCP";
const NO_RDMA: &str = "RDMA is not supported; clients connect over TCP or a Unix socket";
const ACCEPTS_ALL: &str = "one thread accepts all waiting connections at once";

pub(super) static TABLE: &[Spec] = &[
    special("bind", get_bind, set_bind, Lines::Words)
        .is(Flags::MANY)
        .applies(Apply::Listen)
        .takes("up to 16 addresses")
        .means(
            "The addresses to listen on. `*` is all of IPv4, and `::*` all of IPv6. With `-` in front, an address may \
         be missing.",
        ),
    text(
        "bind-source-addr",
        |c| shown(&c.network.source_address),
        |c, text| c.network.source_address = Text::unless_empty(text),
    )
    .takes("IP address")
    .means("The source address of outgoing connections."),
    switch("protected-mode", |c| c.network.protected_mode, |c, on| c.network.protected_mode = on)
        .means("Refuse clients from other hosts while the user `default` needs no password."),
    number("port", decimal(0, 65535), |c| c.network.port.into(), |c, n| c.network.port = n as u16)
        .applies(Apply::Listen)
        .takes(NO_UNIT)
        .means("The TCP port for clients without TLS. 0 is off."),
    number("tcp-backlog", decimal(0, INT), |c| c.network.tcp_backlog.into(), |c, n| c.network.tcp_backlog = n as u32)
        .is(Flags::IMMUTABLE)
        .takes("connections")
        .means("The connections that the kernel queues until the server accepts them. `net.core.somaxconn` limits it."),
    text("unixsocket", |c| shown(&c.network.unix_socket), |c, text| c.network.unix_socket = Text::unless_empty(text))
        .is(Flags::IMMUTABLE)
        .takes("path")
        .means("Listen on this Unix socket, too."),
    number(
        "unixsocketperm",
        octal(0, 0o777),
        |c| c.network.unix_socket_mode.into(),
        |c, n| c.network.unix_socket_mode = n as u32,
    )
    .is(Flags::IMMUTABLE)
    .means("The permissions of the Unix socket. 0 leaves them to the umask."),
    text(
        "unixsocketgroup",
        |c| shown(&c.network.unix_socket_group),
        |c, text| c.network.unix_socket_group = Text::unless_empty(text),
    )
    .is(Flags::IMMUTABLE)
    .later()
    .takes("group name")
    .means("The group of the Unix socket."),
    number(
        "timeout",
        decimal(0, INT),
        |c| c.network.timeout.map_or(0, seconds),
        |c, n| c.network.timeout = unless_zero(from_seconds(n)),
    )
    .takes("seconds")
    .means("Close a client that is idle for this time. 0 is never."),
    number(
        "tcp-keepalive",
        decimal(0, INT),
        |c| c.network.keepalive.map_or(0, seconds),
        |c, n| c.network.keepalive = unless_zero(from_seconds(n)),
    )
    .takes("seconds")
    .means("Probe a connection that is silent for this time, to notice a dead peer. 0 is off."),
    number("socket-mark-id", decimal(0, u32::MAX as i128), |c| c.network.mark.into(), |c, n| c.network.mark = n as u32)
        .is(Flags::IMMUTABLE)
        .takes(NO_UNIT)
        .means("Mark the packets of the listening sockets (`SO_MARK`), for routing and filters. 0 is no mark."),
    number("network-threads", decimal(0, 1024), |c| c.network.threads as i128, |c, n| c.network.threads = n as usize)
        .is(Flags::IMMUTABLE.and(Flags::HIDDEN))
        .ours()
        .takes("threads")
        .means("The threads that serve clients and run commands. 0 is one for each CPU that the process may use."),
    switch("io-uring", |c| c.network.io_uring, |c, on| c.network.io_uring = on)
        .is(Flags::IMMUTABLE.and(Flags::HIDDEN))
        .ours()
        .means("Serve several sockets with one system call, if the kernel allows io_uring."),
    kept("io-threads", Form::Number(decimal(1, 256)), "1", "`network-threads` sets the number of threads for clients")
        .is(Flags::DEBUG),
    kept("io-threads-do-reads", Form::Switch, "no", "each network thread reads, runs commands and replies")
        .is(Flags::IMMUTABLE.and(Flags::DEBUG)),
    kept("io-threads-always-active", Form::Switch, "no", "each network thread does all work for its clients")
        .is(Flags::HIDDEN)
        .later(),
    kept(
        "events-per-io-thread",
        Form::Number(decimal(0, INT)),
        "2",
        "each network thread does all work for its clients",
    )
    .is(Flags::HIDDEN)
    .later(),
    kept("prefetch-batch-max-size", Form::Number(decimal(0, 128)), "16", PREFETCHES).later(),
    kept("lookahead", Form::Number(decimal(1, INT)), "16", PREFETCHES).later(),
    kept("max-new-connections-per-cycle", Form::Number(decimal(1, 1000)), "10", ACCEPTS_ALL).later(),
    kept("max-new-tls-connections-per-cycle", Form::Number(decimal(1, 1000)), "1", ACCEPTS_ALL).later(),
    kept("min-io-threads-avoid-copy-reply", Form::Number(decimal(0, INT)), "7", COPIES).is(Flags::HIDDEN).later(),
    kept("min-string-size-avoid-copy-reply", Form::Number(decimal(0, INT)), "16384", COPIES).is(Flags::HIDDEN).later(),
    kept("min-string-size-avoid-copy-reply-threaded", Form::Number(decimal(0, INT)), "65536", COPIES)
        .is(Flags::HIDDEN)
        .later(),
    kept("mptcp", Form::Switch, "no", NO_MPTCP).is(Flags::IMMUTABLE).later(),
    kept("rdma-bind", Form::Words, "", NO_RDMA).is(Flags::MANY).later(),
    kept("rdma-port", Form::Number(decimal(0, 65535)), "0", NO_RDMA).later(),
    kept("rdma-rx-size", Form::Number(decimal(65536, 16_777_216)), "1048576", NO_RDMA).is(Flags::IMMUTABLE).later(),
    kept("rdma-completion-vector", Form::Number(decimal(-1, 1024)), "-1", NO_RDMA).is(Flags::IMMUTABLE).later(),
];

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
