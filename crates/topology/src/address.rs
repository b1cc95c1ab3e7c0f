//! The address of a node, as users and servers write it.

use std::fmt;
use std::net::SocketAddr;

/// A host, by name or IP address, and a port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address {
    /// A name or an IP address; IPv6 without brackets.
    pub host: String,
    /// Never 0.
    pub port: u16,
}

/// The maximum length of a host name, in bytes.
const LONGEST_HOST: usize = 255;

impl Address {
    /// Makes an address from the two parts that INFO and SENTINEL report. None if it can't be one.
    pub fn of(host: &str, port: &str) -> Option<Address> {
        let port: u16 = port.parse().ok().filter(|port| *port > 0)?;
        let is_good = !host.is_empty() && host != "?" && host.len() <= LONGEST_HOST;
        is_good.then(|| Address { host: host.to_owned(), port })
    }

    /// Parses `host:port`, `[host]:port`, or an IPv6 address without brackets followed by a colon and the port.
    pub fn parse(text: &str) -> Option<Address> {
        let (host, port) = text.trim().rsplit_once(':')?;
        let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        Address::of(host, port)
    }
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Address {
        Address { host: address.ip().to_string(), port: address.port() }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(f, "[{}]:{}", self.host, self.port),
            false => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_people_and_servers_write_them() {
        let cases =
            [("a:1", "a:1"), (" 10.0.0.1:6379 ", "10.0.0.1:6379"), ("[::1]:7", "[::1]:7"), ("::1:7", "[::1]:7")];
        for (text, shown) in cases {
            assert_eq!(Address::parse(text).map(|address| address.to_string()).as_deref(), Some(shown));
        }
        for bad in ["", "a", "a:", ":1", "a:0", "a:65536", "a:x", "?:1"] {
            assert_eq!(Address::parse(bad), None, "{bad}");
        }
    }
}
