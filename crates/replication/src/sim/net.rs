//! The messages between nodes, and the state of a connection.

use std::rc::Rc;

use quorate_stdx::Offset;

use crate::{Introduction, LinkId};

use super::node::{Entry, Image};

/// A message on a connection.
#[derive(Debug, Clone)]
pub(crate) enum Msg {
    /// One encoded request of the client.
    Request(Vec<u8>),
    /// One line of the server, without its ending.
    Line(String),
    /// The text of INFO.
    Info(String),
    /// The content of a snapshot.
    Image(Rc<Image>),
    /// Not on the real wire: the offset at which the following stream starts, and the hash of all bytes before it.
    StreamStart { from: Offset, hash: u64 },
    /// A piece of the stream.
    Stream(Entry),
}

/// A connection. Its client follows its server.
#[derive(Debug)]
pub(crate) struct Conn {
    pub(crate) link: LinkId,
    pub(crate) introduction: Introduction,
    /// Whether the server treats it as the connection of a replica.
    pub(crate) joined: bool,
}

pub(crate) type Net = quorate_sim::Network<Conn, Msg>;
