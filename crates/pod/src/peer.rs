//! Connections to the servers and Sentinels of the pods.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use anyhow::{Context as _, Result};
use quorate_access::Connection;
use quorate_topology::{Address, Info};

use crate::pod::Pod;
use crate::roster::Component;

impl Pod {
    pub(crate) fn connect(&self, ip: IpAddr, component: Component) -> Result<Connection> {
        Connection::open(&SocketAddr::new(ip, component.port()).into(), &self.login)
    }

    /// Connects to the process in this pod.
    pub(crate) fn own(&self, component: Component) -> Result<Connection> {
        self.connect(Ipv4Addr::LOCALHOST.into(), component)
    }

    /// Connects to the server that a replica with this INFO follows.
    pub(crate) fn primary_of(&self, replica: &Info) -> Result<Connection> {
        let host = replica.get("master_host").context("the server follows no other one")?;
        Connection::open(&Address { host: host.to_owned(), port: Component::Server.port() }, &self.login)
    }
}

pub(crate) fn has_keys(info: &Info) -> bool {
    info.numbered("db").next().is_some() || info.flag("loading")
}
