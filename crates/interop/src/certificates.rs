//! Creates certificates for tests of TLS: a certificate authority (CA), and certificates that it signs.

use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use quorate_client::Client;
use quorate_config::{Text, Tls};
use quorate_tls::Outgoing;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

use crate::{Make, Server, TIMEOUT, free_port, localhost};

pub(crate) fn local_names() -> Vec<String> {
    vec!["localhost".to_owned(), "127.0.0.1".to_owned()]
}

/// A CA. Its files are removed with it.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    place: tempfile::TempDir,
}

impl Authority {
    /// Creates a CA with its certificate in `ca.crt`.
    ///
    /// # Panics
    /// If a file can't be written.
    pub fn new() -> Authority {
        let mut params = CertificateParams::new(Vec::new()).expect("a certificate needs no names");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "Authority of a test");
        let key = KeyPair::generate().expect("the system has random numbers");
        let place = tempfile::tempdir().expect("a temporary directory can be created");
        let certificate = params.self_signed(&key).expect("the key can sign");
        std::fs::write(place.path().join("ca.crt"), certificate.pem()).expect("the file can be written");
        Authority { issuer: Issuer::new(params, key), place }
    }

    /// Creates a CA with the certificates `server` and `client`.
    pub fn with_both() -> Authority {
        let authority = Authority::new();
        for name in ["server", "client"] {
            authority.issue(name);
        }
        authority
    }

    /// Starts a server with the certificate `server`, and returns it with its TLS port. `None` as for [`Server::of`].
    pub fn start(&self, make: Make, more: &[&str]) -> Option<(Server, u16)> {
        let port = free_port();
        let options = self.options("server", Some(port));
        Some((Server::of(make, &[&Vec::from_iter(options.iter().map(String::as_str)), more].concat())?, port))
    }

    /// Connects with the certificate `client`.
    ///
    /// # Errors
    /// The connection or the handshake fails.
    pub fn connect(&self, port: u16) -> std::io::Result<Client> {
        Client::connect_over(localhost(port), Some(&self.client(Some("client"))), TIMEOUT)
    }

    /// The options with which redis-cli and our tools present the certificate `client`.
    pub fn flags(&self) -> String {
        let [authority, certificate, key] = ["ca.crt", "client.crt", "client.key"].map(|name| self.path(name));
        format!("--tls --cacert {authority} --cert {certificate} --key {key}")
    }

    /// Creates a key and a certificate for localhost: `NAME.key` and `NAME.crt`.
    ///
    /// # Panics
    /// If a file can't be written.
    pub fn issue(&self, name: &str) {
        self.issue_for(name, local_names());
    }

    /// Like [`Authority::issue`], for these host names and addresses.
    pub(crate) fn issue_for(&self, name: &str, names: Vec<String>) {
        self.issue_with_life(name, names, None);
    }

    /// Without a `life`, the certificate lasts for centuries.
    pub(crate) fn issue_with_life(&self, name: &str, names: Vec<String>, life: Option<Duration>) {
        let key = KeyPair::generate().expect("the system has random numbers");
        let mut params = CertificateParams::new(names).expect("the names are valid");
        params.distinguished_name.push(DnType::CommonName, name);
        if let Some(life) = life {
            params.not_after = rcgen::date_time_ymd(1970, 1, 1) + UNIX_EPOCH.elapsed().unwrap_or_default() + life;
        }
        let certificate = params.signed_by(&key, &self.issuer).expect("the key can sign");
        for (end, text) in [("crt", certificate.pem()), ("key", key.serialize_pem())] {
            std::fs::write(self.file(&format!("{name}.{end}")), text).expect("the file can be written");
        }
    }

    pub fn file(&self, name: &str) -> PathBuf {
        self.place.path().join(name)
    }

    pub fn path(&self, name: &str) -> String {
        self.file(name).display().to_string()
    }

    /// Options of a server, ours or Redis', that uses this certificate. It listens for TLS at `port` if there is one.
    pub fn options(&self, name: &str, port: Option<u16>) -> Vec<String> {
        let lines = self.lines(name, port);
        let pairs = lines.lines().filter_map(|line| line.split_once(' '));
        pairs.flat_map(|(directive, value)| [format!("--{directive}"), value.to_owned()]).collect()
    }

    /// Like [`Authority::options`], as lines of a configuration file.
    pub fn lines(&self, name: &str, port: Option<u16>) -> String {
        let port = port.map(|port| format!("tls-port {port}\n")).unwrap_or_default();
        let [own, authority] = [name, "ca"].map(|name| self.path(name));
        format!("{port}tls-cert-file {own}.crt\ntls-key-file {own}.key\ntls-ca-cert-file {authority}.crt\n")
    }

    /// TLS settings of a client that presents this certificate, or none.
    ///
    /// # Panics
    /// If there is no such certificate.
    pub fn client(&self, name: Option<&str>) -> Outgoing {
        let text = |name: &str| Some(Text::from(&*self.path(name)));
        let mut settings = Tls { authorities: text("ca.crt"), ..Tls::default() };
        if let Some(name) = name {
            settings.client_certificate = text(&format!("{name}.crt"));
            settings.client_key = text(&format!("{name}.key"));
        }
        Outgoing::load(&settings, None).expect("the certificates are valid")
    }
}

impl Default for Authority {
    fn default() -> Authority {
        Authority::new()
    }
}
