//! The load generator's connections, with or without TLS.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::event::{PollFd, PollFlags, Timespec};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::client::SLOWEST_REPLY;

/// A port of a server. For a TLS port, it includes the certificate that clients trust.
#[derive(Clone)]
pub(super) struct Endpoint {
    pub(super) ip: IpAddr,
    pub(super) port: u16,
    trust: Option<Arc<ClientConfig>>,
}

impl Endpoint {
    /// A port without TLS.
    pub(super) fn plain(port: u16) -> Endpoint {
        Endpoint { ip: Ipv4Addr::LOCALHOST.into(), port, trust: None }
    }

    /// A port with TLS. The file `authority` has the certificate that clients trust.
    pub(super) fn certified(ip: IpAddr, port: u16, authority: &Path) -> Result<Endpoint> {
        let mut trusted = RootCertStore::empty();
        trusted.add(CertificateDer::from_pem_file(authority)?)?;
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let trust = builder.with_root_certificates(trusted).with_no_client_auth();
        Ok(Endpoint { ip, port, trust: Some(Arc::new(trust)) })
    }

    /// A port with TLS. Writes the server's certificate and key into `directory`. Also returns the directives for the server, which
    /// are the same for Redis and Quorate.
    pub(super) fn encrypted(port: u16, directory: &Path) -> Result<(Endpoint, Vec<String>)> {
        let made = rcgen::generate_simple_self_signed(vec![Ipv4Addr::LOCALHOST.to_string()])?;
        let files = ["server.crt", "server.key"].map(|name| directory.join(name));
        std::fs::write(&files[0], made.cert.pem())?;
        std::fs::write(&files[1], made.signing_key.serialize_pem())?;
        let endpoint = Endpoint::certified(Ipv4Addr::LOCALHOST.into(), port, &files[0])?;
        let words = ["--tls-port".to_owned(), port.to_string(), "--tls-auth-clients".to_owned(), "no".to_owned()];
        let mut words = words.to_vec();
        for (directive, file) in ["--tls-cert-file", "--tls-key-file"].into_iter().zip(files) {
            words.extend([directive.to_owned(), file.display().to_string()]);
        }
        Ok((endpoint, words))
    }
}

/// A non-blocking connection.
pub(super) enum Transport {
    Plain(TcpStream),
    Encrypted(Box<StreamOwned<ClientConnection, TcpStream>>),
}

impl Transport {
    pub(super) fn connect(endpoint: &Endpoint) -> Result<Transport> {
        Transport::connect_within(endpoint, SLOWEST_REPLY)
    }

    /// `limit` applies to each read of the TLS handshake, and to later ones if the caller makes the socket block.
    pub(super) fn connect_within(endpoint: &Endpoint, limit: Duration) -> Result<Transport> {
        let mut stream = TcpStream::connect((endpoint.ip, endpoint.port)).context("can't connect the load")?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(limit))?;
        let Some(trust) = &endpoint.trust else {
            stream.set_nonblocking(true)?;
            return Ok(Transport::Plain(stream));
        };
        let mut tls = ClientConnection::new(Arc::clone(trust), ServerName::from(endpoint.ip))?;
        tls.set_buffer_limit(None);
        while tls.is_handshaking() {
            tls.complete_io(&mut stream).context("the TLS handshake failed")?;
        }
        stream.set_nonblocking(true)?;
        Ok(Transport::Encrypted(Box::new(StreamOwned::new(tls, stream))))
    }

    pub(super) fn socket(&self) -> &TcpStream {
        match self {
            Transport::Plain(stream) => stream,
            Transport::Encrypted(tls) => &tls.sock,
        }
    }

    /// Reads the available bytes. Returns 0 at the end of the stream.
    pub(super) fn read(&mut self, inbox: &mut [u8]) -> io::Result<usize> {
        match self {
            Transport::Plain(stream) => Ok(rustix::io::read(stream, inbox)?),
            Transport::Encrypted(tls) => tls.read(inbox),
        }
    }

    /// Writes all bytes. If the socket is full, waits for at most `timeout`. Only the long requests of fills ever fill it.
    pub(super) fn write_all(&mut self, mut bytes: &[u8], timeout: Duration) -> Result<()> {
        while !bytes.is_empty() || matches!(self, Transport::Encrypted(tls) if tls.conn.wants_write()) {
            let written = match self {
                Transport::Plain(stream) => rustix::io::write(&*stream, bytes).map_err(io::Error::from),
                // A write of the stream may also read replies, which epoll would then not report.
                Transport::Encrypted(tls) => {
                    tls.conn.writer().write_all(std::mem::take(&mut bytes))?;
                    tls.conn.write_tls(&mut tls.sock).map(|_| 0)
                }
            };
            match written {
                Ok(written) => bytes = &bytes[written..],
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    let limit = Timespec { tv_sec: timeout.as_secs() as i64, tv_nsec: 0 };
                    let mut polled = [PollFd::new(self.socket(), PollFlags::OUT)];
                    ensure!(
                        rustix::event::poll(&mut polled, Some(&limit))? > 0,
                        "the server has read nothing for {timeout:?}"
                    );
                }
                Err(error) => return Err(error).context("can't write requests"),
            }
        }
        Ok(())
    }
}
