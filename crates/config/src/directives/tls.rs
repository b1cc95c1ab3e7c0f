//! The directives of TLS: certificates and keys, encrypted connections, and the authentication of clients.

use std::time::Duration;

use crate::choice::Choice;
use crate::declaration::directives;
use crate::quantity::{INT, decimal};
use crate::spec::{Apply, Flags, Form, kept};
use crate::text::{Secret, Text};

directives! {
    /// Each path names a PEM file.
    pub struct Tls in Config.tls;

    /// The TCP port for clients with TLS. 0 is off.
    pub port: u16 = 0,
        port("tls-port").applies(Apply::ListenTls).is(Flags::ONE_NODE);

    /// The certificate of this server, in PEM. The server reads the files again when they change, and at each CONFIG SET.
    pub certificate: Option<Text> = None,
        text("tls-cert-file").is(A_FILE).applies(Apply::Tls).takes("path");

    /// The private key of that certificate, in PEM.
    pub key: Option<Text> = None,
        text("tls-key-file").is(A_FILE).applies(Apply::Tls).takes("path");

    /// The password of that key, if it is encrypted.
    pub key_password: Option<Secret> = None,
        text("tls-key-file-pass").is(Flags::SENSITIVE).applies(Apply::Tls).takes("password");

    /// The certificate for outgoing connections. Without one, they use `tls-cert-file`.
    ///
    /// `None` for the one in `certificate`.
    pub client_certificate: Option<Text> = None,
        text("tls-client-cert-file").is(A_FILE).applies(Apply::Tls).takes("path");

    /// The private key of `tls-client-cert-file`.
    pub client_key: Option<Text> = None,
        text("tls-client-key-file").is(A_FILE).applies(Apply::Tls).takes("path");

    /// The password of that key, if it is encrypted.
    pub client_key_password: Option<Secret> = None,
        text("tls-client-key-file-pass").is(Flags::SENSITIVE).applies(Apply::Tls).takes("password");

    kept("tls-dh-params-file", Form::Text, "", "the key exchange uses elliptic curves, which need no parameters")
        .is(A_FILE);

    /// The certificates of the trusted authorities, in PEM.
    pub authorities: Option<Text> = None,
        text("tls-ca-cert-file").is(A_FILE).applies(Apply::Tls).takes("path");

    /// A directory with certificates of trusted authorities.
    pub authorities_directory: Option<Text> = None,
        text("tls-ca-cert-dir").is(A_FILE).applies(Apply::Tls).takes("path");

    /// Whether clients need a certificate. With `optional`, one that they present must be valid.
    pub client_authentication: ClientAuthentication = ClientAuthentication::Required,
        choice("tls-auth-clients").applies(Apply::Tls);

    kept("tls-auth-clients-user", Form::Choice(&["CN", "URI", "off"]), "off", "certificates don't log clients in")
        .later();

    /// Connect to the primary with TLS. A Sentinel uses TLS for all its links.
    pub replication: bool = false,
        switch("tls-replication").applies(Apply::Tls);

    /// Use TLS on the cluster bus.
    pub cluster: bool = false,
        switch("tls-cluster").applies(Apply::Tls);

    /// The allowed versions. Without a value, both are allowed.
    ///
    /// Separated by blanks, such as `TLSv1.2 TLSv1.3`.
    pub protocols: Option<Text> = None,
        text("tls-protocols").applies(Apply::Tls).takes("`TLSv1.2`, `TLSv1.3`, or both in quotes");

    /// The allowed cipher suites of TLS 1.2.
    ///
    /// A cipher list of OpenSSL.
    pub ciphers: Option<Text> = None,
        text("tls-ciphers").applies(Apply::Tls).takes("cipher list of OpenSSL");

    /// The allowed cipher suites of TLS 1.3.
    ///
    /// Separated by colons.
    pub cipher_suites: Option<Text> = None,
        text("tls-ciphersuites").applies(Apply::Tls).takes("names with `:` between them");

    /// Choose the cipher suite by the server's order, and not by the client's.
    pub prefer_server_ciphers: bool = false,
        switch("tls-prefer-server-ciphers").applies(Apply::Tls);

    /// Let clients resume sessions, which saves most of a handshake.
    pub session_caching: bool = true,
        switch("tls-session-caching").applies(Apply::Tls);

    /// The most sessions that can be resumed. 0 is no limit.
    pub session_cache_size: usize = 20480,
        number("tls-session-cache-size", decimal(0, INT)).applies(Apply::Tls).takes("sessions");

    /// The time for which a session can be resumed.
    pub session_cache_timeout: Duration = Duration::from_secs(300),
        seconds("tls-session-cache-timeout", 0, INT).applies(Apply::Tls);

    /// Close a connection that has not completed its handshake in this time.
    pub handshake_timeout: Duration = Duration::from_secs(10),
        seconds("tls-handshake-timeout", 1, INT).ours();

    kept("tls-auto-reload-interval", Form::Number(decimal(0, INT)), "0", "the server always reloads changed files")
        .later();
    kept("tls-alt-cert-file", Form::Text, "", ONE_CERTIFICATE).later();
    kept("tls-alt-key-file", Form::Text, "", ONE_CERTIFICATE).later();
    kept("tls-alt-key-file-pass", Form::Text, "", ONE_CERTIFICATE).is(Flags::SENSITIVE).later();
    kept(
        "tls-expected-peer-name",
        Form::Empty,
        "",
        "the server does not check the names of its peers, so it refuses a name",
    )
    .later();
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

const ONE_CERTIFICATE: &str = "the server presents only `tls-cert-file`";
