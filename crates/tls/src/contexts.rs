//! The settings for new connections: the directives, and the files that they name.
//!
//! Loading a [`Contexts`] succeeds as a whole or fails. So a caller that replaces one by a newer one never gets half of
//! the new settings. Existing connections keep the settings that they were made with.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use jiff::Timestamp;
use quorate_config::{ClientAuthentication, Tls};
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, aws_lc_rs};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{
    ClientConfig, DigitallySignedStruct, InconsistentKeys, RootCertStore, ServerConfig, SignatureScheme,
    SupportedProtocolVersion,
};

use crate::certificate;
use crate::check::{Authorities, Checked, Purpose, Report, Role};
use crate::files;
use crate::reload::Reloader;
use crate::sessions::Sessions;
use crate::stream::Stream;
use crate::suites;

/// Why TLS can't be set up as the directives ask.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The directive that names a file is not set.
    #[error("No {0} configured!")]
    Unset(&'static str),
    /// Certificates must be verified, but there is no trusted CA.
    #[error(
        "Either tls-ca-cert-file or tls-ca-cert-dir must be specified when tls-cluster, tls-replication or \
         tls-auth-clients are enabled!"
    )]
    NoAuthorities,
    #[error("{path}: {1}", path = .0.display())]
    Unreadable(PathBuf, std::io::Error),
    #[error("{path} is no valid PEM file: {1}", path = .0.display())]
    NotPem(PathBuf, rustls::pki_types::pem::Error),
    #[error("{} contains no certificate", .0.display())]
    NoCertificate(PathBuf),
    #[error("{} contains no private key", .0.display())]
    NoKey(PathBuf),
    #[error("{}: the private key is encrypted; set its password, or decrypt the file", .0.display())]
    NoPassword(PathBuf),
    /// The key has another password, or an encryption that is not supported.
    #[error("{}: can't decrypt the private key; check the password, and use PKCS #8 with AES", .0.display())]
    EncryptedKey(PathBuf),
    #[error("{path}: the certificate can't be used: {1}", path = .0.display())]
    Certificate(PathBuf, rustls::Error),
    #[error("{path}: the private key can't be used: {1}", path = .0.display())]
    Key(PathBuf, rustls::Error),
    #[error("{}: the private key does not belong to the certificate", .0.display())]
    Mismatch(PathBuf),
    /// `tls-protocols` names no version, or one that is not supported.
    #[error("Invalid tls-protocols specified. Use a combination of 'TLSv1.2' and 'TLSv1.3'; {0}")]
    Protocols(String),
    /// None of the suites in the directive's list is supported.
    #[error("Failed to configure {0}: none of '{1}' is supported")]
    NoSuite(&'static str, String),
    /// There is no trusted CA, neither in the directives nor in the system.
    #[error("no CA is trusted; set tls-ca-cert-file, or install the system's CA certificates")]
    NobodyTrusted,
    /// New files have a fault that those in use lack.
    #[error("{0}")]
    Worse(String),
    #[error("can't start the thread that watches the certificates: {0}")]
    Thread(std::io::Error),
    /// Each setting is valid, but the library refuses their combination.
    #[error(transparent)]
    Library(#[from] rustls::Error),
}

/// The settings for incoming and outgoing connections. All clones follow a reload.
#[derive(Clone)]
pub struct Contexts {
    outgoing: Outgoing,
}

/// The settings for outgoing connections; a program that accepts none needs only these.
#[derive(Debug, Clone)]
pub struct Outgoing {
    pub(crate) files: Arc<Reloader>,
    /// The name that is sent to servers (SNI); `None` if none is sent.
    name: Option<ServerName<'static>>,
}

/// All that is needed to read the files again.
#[derive(Debug)]
pub(crate) struct Recipe {
    pub(crate) settings: Tls,
    program: Program,
}

#[derive(Debug)]
enum Program {
    /// Its certificate should be for these names.
    Server {
        names: Vec<String>,
    },
    Client {
        has_server_name: bool,
    },
}

/// The files as they were at one time.
#[derive(Debug)]
pub(crate) struct Loaded {
    /// `None` for a client.
    incoming: Option<Arc<ServerConfig>>,
    outgoing: Arc<ClientConfig>,
    authorities: Authorities,
    pub(crate) checked: Vec<Checked>,
}

impl Recipe {
    pub(crate) fn load(&self) -> Result<Loaded, Error> {
        match &self.program {
            Program::Server { names } => Loaded::of_server(&self.settings, names),
            Program::Client { has_server_name } => Loaded::of_client(&self.settings, *has_server_name),
        }
    }
}

impl Loaded {
    fn of_server(settings: &Tls, names: &[String]) -> Result<Loaded, Error> {
        let certificate = settings.certificate.as_ref().ok_or(Error::Unset("tls-cert-file"))?;
        let key = settings.key.as_ref().ok_or(Error::Unset("tls-key-file"))?;
        let provider = Arc::new(provider(settings)?);
        let own = identity(&provider, certificate.as_path(), key.as_path(), settings.key_password.as_ref())?;
        let as_client = client_identity(settings, &provider)?.unwrap_or_else(|| Arc::clone(&own));
        let authorities = named_authorities(settings)?;
        let judges = settings.client_authentication != ClientAuthentication::No;
        let has_peers = settings.cluster || settings.replication;
        if authorities.store.is_empty() && (judges || has_peers) {
            return Err(Error::NoAuthorities);
        }
        let purpose = Purpose { role: Role::Server, has_peers, names: names.to_vec() };
        let mut checked = vec![Checked::new(certificate.as_path(), &own.cert, &authorities, purpose)];
        if has_peers && (judges || settings.client_certificate.is_some()) {
            let file = settings.client_certificate.as_ref().unwrap_or(certificate);
            let purpose = Purpose { role: Role::Client, has_peers: judges, names: Vec::new() };
            checked.push(Checked::new(file.as_path(), &as_client.cert, &authorities, purpose));
        }
        let versions = versions(settings)?;
        let algorithms = provider.signature_verification_algorithms;
        let verifier = Chain { authorities: Arc::clone(&authorities.store), checks_name: false, algorithms };
        Ok(Loaded {
            incoming: Some(Arc::new(incoming(settings, &provider, &versions, &authorities.store, own)?)),
            outgoing: Arc::new(outgoing(&provider, &versions, verifier, Some(as_client))?),
            authorities,
            checked,
        })
    }

    fn of_client(settings: &Tls, has_server_name: bool) -> Result<Loaded, Error> {
        let provider = Arc::new(provider(settings)?);
        let own = client_identity(settings, &provider)?;
        let mut authorities = named_authorities(settings)?;
        let trusts_system = authorities.store.is_empty();
        if trusts_system {
            authorities.store = Arc::new(files::store_of_the_system());
        }
        if authorities.store.is_empty() {
            return Err(Error::NobodyTrusted);
        }
        let mut checked = Vec::new();
        if let (Some(file), Some(own)) = (&settings.client_certificate, &own) {
            let purpose = Purpose { role: Role::Client, has_peers: false, names: Vec::new() };
            checked.push(Checked::new(file.as_path(), &own.cert, &authorities, purpose));
        }
        let algorithms = provider.signature_verification_algorithms;
        let checks_name = trusts_system && has_server_name;
        let verifier = Chain { authorities: Arc::clone(&authorities.store), checks_name, algorithms };
        let outgoing = Arc::new(outgoing(&provider, &versions(settings)?, verifier, own)?);
        Ok(Loaded { incoming: None, outgoing, authorities, checked })
    }

    /// See [`Checked::new_fault`].
    pub(crate) fn new_fault(&self, old: &Loaded, now: Timestamp) -> Option<String> {
        self.checked.iter().zip(&old.checked).find_map(|(new, old)| new.new_fault(old, now))
    }

    /// See [`Checked::doubt`].
    pub(crate) fn doubt(&self, old: &Loaded, now: Timestamp) -> Option<String> {
        let is_repair = Report::of(&self.checked, now).faults.len() < Report::of(&old.checked, now).faults.len();
        if is_repair {
            return None;
        }
        self.checked.iter().zip(&old.checked).find_map(|(new, old)| new.doubt(old, &self.authorities))
    }
}

/// Checks the files of a node as its start will. Clients know the node by `names`, and need no certificates.
///
/// # Errors
/// If the node would not start with these files.
pub fn check_node(certificate: &Path, key: &Path, authorities: &Path, names: &[String]) -> Result<Report, Error> {
    let settings = Tls {
        certificate: Some(files::directive(certificate)),
        key: Some(files::directive(key)),
        authorities: Some(files::directive(authorities)),
        client_authentication: ClientAuthentication::No,
        cluster: true,
        ..Tls::default()
    };
    Ok(Contexts::load_for(&settings, names)?.report())
}

impl Contexts {
    /// Reads the files that the directives name.
    ///
    /// # Errors
    /// If a file is missing or invalid, or a directive can't be followed.
    pub fn load(settings: &Tls) -> Result<Contexts, Error> {
        Contexts::load_for(settings, &[])
    }

    /// Reads the files of a server that clients know by `names`.
    ///
    /// # Errors
    /// As for [`Contexts::load`].
    pub fn load_for(settings: &Tls, names: &[String]) -> Result<Contexts, Error> {
        let recipe = Recipe { settings: settings.clone(), program: Program::Server { names: names.to_vec() } };
        Ok(Contexts { outgoing: Outgoing { files: Reloader::new(recipe)?, name: None } })
    }

    /// Judges an operator's order to replace `old`. Returns a warning if the change may lock somebody out.
    ///
    /// # Errors
    /// [`Error::Worse`].
    pub fn may_replace(&self, old: &Contexts) -> Result<Option<String>, Error> {
        let new = self.outgoing.files.in_use();
        let old = old.outgoing.files.in_use();
        let now = Timestamp::now();
        match new.new_fault(&old, now) {
            Some(fault) => Err(Error::Worse(fault)),
            None => Ok(new.doubt(&old, now)),
        }
    }

    /// Follows changes of the files from now on, until the last clone is dropped.
    ///
    /// # Errors
    /// If no thread can be started.
    pub fn watch(&self, log: fn(&str)) -> Result<(), Error> {
        self.outgoing.files.watch(log)
    }

    pub fn report(&self) -> Report {
        self.outgoing.report()
    }

    /// Starts an encrypted connection with a client that has connected.
    ///
    /// # Errors
    /// If the library can't create one.
    pub fn accept(&self) -> Result<Stream, Error> {
        let context = self.outgoing.files.in_use().incoming.clone().ok_or(Error::Unset("tls-cert-file"))?;
        Ok(Stream::new(rustls::ServerConnection::new(context)?.into()))
    }

    pub fn outgoing(&self) -> &Outgoing {
        &self.outgoing
    }
}

impl Outgoing {
    /// Reads the files that the directives name for a client: the trusted CAs, and the client's certificate if it has
    /// one. If the directives name no CA, it trusts those of the system. They sign certificates for everybody, so `name`
    /// must then be in the server's certificate.
    ///
    /// # Errors
    /// If a file is invalid, or no CA is trusted.
    pub fn load(settings: &Tls, name: Option<ServerName<'static>>) -> Result<Outgoing, Error> {
        let recipe =
            Recipe { settings: settings.clone(), program: Program::Client { has_server_name: name.is_some() } };
        Ok(Outgoing { files: Reloader::new(recipe)?, name })
    }

    pub fn report(&self) -> Report {
        self.files.report()
    }

    /// Sends `host` as the server's name, unless there is a name already. An IP address is never sent.
    pub fn named(self, host: &str) -> Outgoing {
        let name = self.name.or_else(|| ServerName::try_from(host.to_owned()).ok());
        Outgoing { name, ..self }
    }

    /// Starts an encrypted connection to a server.
    ///
    /// # Errors
    /// If the library can't create one.
    pub fn connect(&self) -> Result<Stream, Error> {
        // The library needs a name, but sends no address.
        let name = self.name.clone().unwrap_or_else(|| ServerName::from(std::net::Ipv4Addr::UNSPECIFIED));
        Ok(Stream::new(rustls::ClientConnection::new(Arc::clone(&self.files.in_use().outgoing), name)?.into()))
    }
}

/// The settings for connections to web servers, as HTTP clients take them.
#[derive(Debug, Clone)]
pub struct Web {
    /// It has cipher suites only for the versions in `tls-protocols`, so a client can't offer another one.
    pub provider: Arc<CryptoProvider>,
    /// The certificates of the CAs that the directives name or the system trusts.
    pub authorities: Vec<CertificateDer<'static>>,
}

impl Web {
    /// # Errors
    /// If a file is invalid, no CA is trusted, or no cipher suite is left.
    pub fn load(settings: &Tls) -> Result<Web, Error> {
        let mut authorities = files::authorities(settings)?;
        authorities.extend(files::authorities_of_the_system());
        if authorities.is_empty() {
            return Err(Error::NobodyTrusted);
        }
        let mut provider = provider(settings)?;
        let versions = versions(settings)?;
        provider.cipher_suites.retain(|suite| versions.contains(&suite.version()));
        let provider = Arc::new(provider);
        // HTTP clients panic if the library refuses the provider.
        ClientConfig::builder_with_provider(Arc::clone(&provider)).with_protocol_versions(&versions)?;
        Ok(Web { provider, authorities })
    }
}

fn named_authorities(settings: &Tls) -> Result<Authorities, Error> {
    let certificates = files::authorities(settings)?;
    let places =
        Vec::from_iter(settings.authorities.iter().chain(&settings.authorities_directory).map(ToString::to_string));
    let place = if places.is_empty() { "the system's list".to_owned() } else { places.join(" or ") };
    Ok(Authorities { place, store: Arc::new(files::store(&certificates)?), certificates })
}

/// The certificate for outgoing connections; `None` if they have no separate one.
fn client_identity(settings: &Tls, provider: &CryptoProvider) -> Result<Option<Arc<CertifiedKey>>, Error> {
    let Some(certificate) = &settings.client_certificate else { return Ok(None) };
    let key = settings.client_key.as_ref().ok_or(Error::Unset("tls-client-key-file"))?;
    identity(provider, certificate.as_path(), key.as_path(), settings.client_key_password.as_ref()).map(Some)
}

/// The library's algorithms, with the cipher suites that the directives select.
fn provider(settings: &Tls) -> Result<CryptoProvider, Error> {
    let mut provider = aws_lc_rs::default_provider();
    let suites = settings.cipher_suites.as_ref().map(ToString::to_string);
    let ciphers = settings.ciphers.as_ref().map(ToString::to_string);
    provider.cipher_suites = suites::chosen(&provider, suites.as_deref(), ciphers.as_deref())?;
    Ok(provider)
}

fn versions(settings: &Tls) -> Result<Vec<&'static SupportedProtocolVersion>, Error> {
    let Some(list) = &settings.protocols else { return Ok(vec![&TLS13, &TLS12]) };
    let list = list.to_string();
    let mut versions: Vec<&'static SupportedProtocolVersion> = Vec::new();
    for word in list.split_whitespace() {
        match word.to_ascii_lowercase().as_str() {
            "tlsv1.2" => versions.push(&TLS12),
            "tlsv1.3" => versions.push(&TLS13),
            _ => return Err(Error::Protocols(format!("'{word}' is not supported"))),
        }
    }
    if versions.is_empty() { Err(Error::Protocols("the list is empty".to_owned())) } else { Ok(versions) }
}

/// Reads a certificate and its key. The file may have the chain in any order.
fn identity(
    provider: &CryptoProvider,
    certificate: &Path,
    key: &Path,
    password: Option<&quorate_config::Secret>,
) -> Result<Arc<CertifiedKey>, Error> {
    let mut certificates = files::certificates(certificate)?;
    let secret = files::key(key, password)?;
    let secret = provider.key_provider.load_private_key(secret).map_err(|error| Error::Key(key.to_owned(), error))?;
    let is_own =
        |der: &CertificateDer<'static>| CertifiedKey::new(vec![der.clone()], Arc::clone(&secret)).keys_match().is_ok();
    if let Some(own) = certificates.iter().position(is_own) {
        certificates.swap(0, own);
    }
    let path = certificate::path(&certificates, &[], Timestamp::now());
    let mut ordered = certificates.clone();
    ordered.sort_by_key(|der| path.iter().position(|step| *step.der == **der).unwrap_or(path.len()));
    let identity = CertifiedKey::new(ordered, secret);
    match identity.keys_match() {
        Err(rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) => Err(Error::Mismatch(key.to_owned())),
        // This library can't read every certificate, for example those of version 1. The other end may accept them.
        _ => Ok(Arc::new(identity)),
    }
}

fn outgoing(
    provider: &Arc<CryptoProvider>,
    versions: &[&'static SupportedProtocolVersion],
    verifier: Chain,
    own: Option<Arc<CertifiedKey>>,
) -> Result<ClientConfig, Error> {
    let builder = ClientConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(versions)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut context = match own {
        Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
        None => builder.with_no_client_auth(),
    };
    // Sessions would be cached by name, and several servers can have the same one, or none.
    context.resumption = Resumption::disabled();
    Ok(context)
}

fn incoming(
    settings: &Tls,
    provider: &Arc<CryptoProvider>,
    versions: &[&'static SupportedProtocolVersion],
    authorities: &Arc<RootCertStore>,
    own: Arc<CertifiedKey>,
) -> Result<ServerConfig, Error> {
    let builder = ServerConfig::builder_with_provider(Arc::clone(provider)).with_protocol_versions(versions)?;
    let verifier = || WebPkiClientVerifier::builder_with_provider(Arc::clone(authorities), Arc::clone(provider));
    let verifier = match settings.client_authentication {
        ClientAuthentication::No => Ok(WebPkiClientVerifier::no_client_auth()),
        ClientAuthentication::Required => verifier().build(),
        ClientAuthentication::Optional => verifier().allow_unauthenticated().build(),
    };
    let builder = builder.with_client_cert_verifier(verifier.map_err(|_| Error::NoAuthorities)?);
    let mut context = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
    context.ignore_client_order = settings.prefer_server_ciphers;
    if settings.session_caching {
        context.session_storage = Arc::new(Sessions::new(settings.session_cache_size, settings.session_cache_timeout));
    } else {
        context.session_storage = Arc::new(NoServerSessionStorage {});
        context.send_tls13_tickets = 0;
    }
    Ok(context)
}

/// Verifies the chain from a server's certificate to a trusted CA.
#[derive(Debug)]
struct Chain {
    authorities: Arc<RootCertStore>,
    /// Whether the certificate must contain the server's name. Redis accepts every certificate that a trusted CA has
    /// signed, because nodes are known by addresses that change, and a deployment has its own CA.
    checks_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Chain {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let certificate = ParsedCertificate::try_from(end_entity)?;
        let authorities = &self.authorities;
        let algorithms = self.algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&certificate, authorities, intermediates, now, algorithms)?;
        if self.checks_name {
            verify_server_name(&certificate, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
