//! The directives of TLS: certificates and keys, encrypted connections, and the authentication of clients.

use std::time::Duration;

use crate::choice::Choice;
use crate::config::{from_seconds, seconds};
use crate::quantity::{INT, decimal};
use crate::spec::{Apply, Flags, Form, NO_UNIT, Spec, choice, kept, number, switch, text};
use crate::text::{Secret, Text, shown};

/// Each path names a PEM file.
#[derive(Debug, Clone, PartialEq)]
pub struct Tls {
    /// `tls-port`; 0 disables it.
    pub port: u16,
    /// `tls-cert-file`: the certificate of this server.
    pub certificate: Option<Text>,
    /// `tls-key-file`: the private key of this certificate.
    pub key: Option<Text>,
    /// `tls-key-file-pass`: the password of an encrypted private key.
    pub key_password: Option<Secret>,
    /// `tls-client-cert-file`: the certificate for outgoing connections; `None` for the one in `certificate`.
    pub client_certificate: Option<Text>,
    /// `tls-client-key-file`.
    pub client_key: Option<Text>,
    /// `tls-client-key-file-pass`.
    pub client_key_password: Option<Secret>,
    /// `tls-ca-cert-file`: trusted certificate authorities.
    pub authorities: Option<Text>,
    /// `tls-ca-cert-dir`: a directory with trusted certificate authorities.
    pub authorities_directory: Option<Text>,
    /// `tls-auth-clients`: whether clients need a certificate.
    pub client_authentication: ClientAuthentication,
    /// `tls-replication`: encrypt the link to the primary.
    pub replication: bool,
    /// `tls-cluster`: encrypt the cluster bus.
    pub cluster: bool,
    /// `tls-protocols`: enabled versions, separated by blanks, such as `TLSv1.2 TLSv1.3`; `None` enables both.
    pub protocols: Option<Text>,
    /// `tls-ciphersuites`: cipher suites of TLS 1.3, separated by colons.
    pub cipher_suites: Option<Text>,
    /// `tls-ciphers`: cipher suites of TLS 1.2, as an OpenSSL cipher list.
    pub ciphers: Option<Text>,
    /// `tls-prefer-server-ciphers`: prefer the server's order of cipher suites to the client's.
    pub prefer_server_ciphers: bool,
    /// `tls-session-caching`: let clients resume their sessions.
    pub session_caching: bool,
    /// `tls-session-cache-size`: number of cached sessions; 0 is no limit.
    pub session_cache_size: usize,
    /// `tls-session-cache-timeout`: time for which a session can be resumed.
    pub session_cache_timeout: Duration,
    /// `tls-handshake-timeout`: time that a client has for the handshake.
    pub handshake_timeout: Duration,
}

impl Default for Tls {
    fn default() -> Tls {
        Tls {
            port: 0,
            certificate: None,
            key: None,
            key_password: None,
            client_certificate: None,
            client_key: None,
            client_key_password: None,
            authorities: None,
            authorities_directory: None,
            client_authentication: ClientAuthentication::Required,
            replication: false,
            cluster: false,
            protocols: None,
            cipher_suites: None,
            ciphers: None,
            prefer_server_ciphers: false,
            session_caching: true,
            session_cache_size: 20480,
            session_cache_timeout: Duration::from_secs(300),
            handshake_timeout: Duration::from_secs(10),
        }
    }
}

impl Tls {
    /// Whether any connection is encrypted.
    pub fn is_used(&self) -> bool {
        self.port > 0 || self.replication || self.cluster
    }
}

/// Whether clients need a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ClientAuthentication {
    /// The server does not ask for a certificate.
    No,
    /// A client without a valid certificate is refused.
    #[default]
    Required,
    /// A client needs no certificate, but one that it presents must be valid.
    Optional,
}

impl Choice for ClientAuthentication {
    const WORDS: &'static [(&'static str, ClientAuthentication)] = &[
        ("no", ClientAuthentication::No),
        ("yes", ClientAuthentication::Required),
        ("optional", ClientAuthentication::Optional),
    ];
}

/// For directives that name a file: reload the file after each CONFIG SET, because it may have changed under the same
/// name.
const A_FILE: Flags = Flags::ALWAYS_APPLIED;

pub(super) static TABLE: &[Spec] = &[
    number("tls-port", decimal(0, 65535), |c| c.tls.port.into(), |c, n| c.tls.port = n as u16)
        .applies(Apply::ListenTls)
        .takes(NO_UNIT)
        .means("The TCP port for clients with TLS. 0 is off."),
    text("tls-cert-file", |c| shown(&c.tls.certificate), |c, text| c.tls.certificate = Text::unless_empty(text))
        .is(A_FILE)
        .applies(Apply::Tls)
        .takes("path")
        .means("The certificate of this server, in PEM. CONFIG SET reads the files again, even with the same name."),
    text("tls-key-file", |c| shown(&c.tls.key), |c, text| c.tls.key = Text::unless_empty(text))
        .is(A_FILE)
        .applies(Apply::Tls)
        .takes("path")
        .means("The private key of that certificate, in PEM."),
    text(
        "tls-key-file-pass",
        |c| Secret::shown(&c.tls.key_password),
        |c, text| c.tls.key_password = Secret::unless_empty(text),
    )
    .is(Flags::SENSITIVE)
    .applies(Apply::Tls)
    .takes("password")
    .means("The password of that key, if it is encrypted."),
    text(
        "tls-client-cert-file",
        |c| shown(&c.tls.client_certificate),
        |c, text| c.tls.client_certificate = Text::unless_empty(text),
    )
    .is(A_FILE)
    .applies(Apply::Tls)
    .takes("path")
    .means("The certificate for outgoing connections. Without one, they use `tls-cert-file`."),
    text("tls-client-key-file", |c| shown(&c.tls.client_key), |c, text| c.tls.client_key = Text::unless_empty(text))
        .is(A_FILE)
        .applies(Apply::Tls)
        .takes("path")
        .means("The private key of `tls-client-cert-file`."),
    text(
        "tls-client-key-file-pass",
        |c| Secret::shown(&c.tls.client_key_password),
        |c, text| c.tls.client_key_password = Secret::unless_empty(text),
    )
    .is(Flags::SENSITIVE)
    .applies(Apply::Tls)
    .takes("password")
    .means("The password of that key, if it is encrypted."),
    kept("tls-dh-params-file", Form::Text, "", "the key exchange uses elliptic curves, which need no parameters")
        .is(A_FILE),
    text("tls-ca-cert-file", |c| shown(&c.tls.authorities), |c, text| c.tls.authorities = Text::unless_empty(text))
        .is(A_FILE)
        .applies(Apply::Tls)
        .takes("path")
        .means("The certificates of the trusted authorities, in PEM."),
    text(
        "tls-ca-cert-dir",
        |c| shown(&c.tls.authorities_directory),
        |c, text| c.tls.authorities_directory = Text::unless_empty(text),
    )
    .is(A_FILE)
    .applies(Apply::Tls)
    .takes("path")
    .means("A folder with certificates of trusted authorities."),
    choice(
        "tls-auth-clients",
        ClientAuthentication::words,
        |c| c.tls.client_authentication.as_word(),
        |c, word| c.tls.client_authentication = Choice::named(word),
    )
    .applies(Apply::Tls)
    .means("Whether clients need a certificate. With `optional`, one that they present must be valid."),
    kept("tls-auth-clients-user", Form::Choice(&["CN", "URI", "off"]), "off", "certificates don't log clients in")
        .later(),
    switch("tls-replication", |c| c.tls.replication, |c, on| c.tls.replication = on)
        .applies(Apply::Tls)
        .means("Connect to the primary with TLS. A Sentinel uses TLS for all its links."),
    switch("tls-cluster", |c| c.tls.cluster, |c, on| c.tls.cluster = on)
        .applies(Apply::Tls)
        .means("Use TLS on the cluster bus."),
    text("tls-protocols", |c| shown(&c.tls.protocols), |c, text| c.tls.protocols = Text::unless_empty(text))
        .applies(Apply::Tls)
        .takes("`TLSv1.2`, `TLSv1.3`, or both in quotes")
        .means("The allowed versions. Without a value, both are allowed."),
    text("tls-ciphers", |c| shown(&c.tls.ciphers), |c, text| c.tls.ciphers = Text::unless_empty(text))
        .applies(Apply::Tls)
        .takes("cipher list of OpenSSL")
        .means("The allowed cipher suites of TLS 1.2."),
    text("tls-ciphersuites", |c| shown(&c.tls.cipher_suites), |c, text| c.tls.cipher_suites = Text::unless_empty(text))
        .applies(Apply::Tls)
        .takes("names with `:` between them")
        .means("The allowed cipher suites of TLS 1.3."),
    switch("tls-prefer-server-ciphers", |c| c.tls.prefer_server_ciphers, |c, on| c.tls.prefer_server_ciphers = on)
        .applies(Apply::Tls)
        .means("Choose the cipher suite by the server's order, and not by the client's."),
    switch("tls-session-caching", |c| c.tls.session_caching, |c, on| c.tls.session_caching = on)
        .applies(Apply::Tls)
        .means("Let clients resume sessions, which saves most of a handshake."),
    number(
        "tls-session-cache-size",
        decimal(0, INT),
        |c| c.tls.session_cache_size as i128,
        |c, n| c.tls.session_cache_size = n as usize,
    )
    .applies(Apply::Tls)
    .takes("sessions")
    .means("The most sessions that can be resumed. 0 is no limit."),
    number(
        "tls-session-cache-timeout",
        decimal(0, INT),
        |c| seconds(c.tls.session_cache_timeout),
        |c, n| c.tls.session_cache_timeout = from_seconds(n),
    )
    .applies(Apply::Tls)
    .takes("seconds")
    .means("The time for which a session can be resumed."),
    number(
        "tls-handshake-timeout",
        decimal(1, INT),
        |c| seconds(c.tls.handshake_timeout),
        |c, n| c.tls.handshake_timeout = from_seconds(n),
    )
    .ours()
    .takes("seconds")
    .means("Close a connection that has not completed its handshake in this time."),
    kept("tls-auto-reload-interval", Form::Number(decimal(0, INT)), "0", "CONFIG SET tls-cert-file reloads the files")
        .later(),
    kept("tls-alt-cert-file", Form::Text, "", ONE_CERTIFICATE).later(),
    kept("tls-alt-key-file", Form::Text, "", ONE_CERTIFICATE).later(),
    kept("tls-alt-key-file-pass", Form::Text, "", ONE_CERTIFICATE).is(Flags::SENSITIVE).later(),
    kept(
        "tls-expected-peer-name",
        Form::Empty,
        "",
        "the server does not check the names of its peers, so it refuses a name",
    )
    .later(),
];

const ONE_CERTIFICATE: &str = "the server presents only `tls-cert-file`";
