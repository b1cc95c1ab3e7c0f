//! The settings for new connections: the directives, and the files that they name, read once.
//!
//! Loading a [`Contexts`] succeeds as a whole or fails. So a caller that replaces one by a newer one never gets half of
//! the new settings. Existing connections keep the settings that they were made with.

use std::path::{Path, PathBuf};
use std::sync::Arc;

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

use crate::files;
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
    /// Each setting is valid, but the library refuses their combination.
    #[error(transparent)]
    Library(#[from] rustls::Error),
}

/// The settings for incoming and outgoing connections.
#[derive(Clone)]
pub struct Contexts {
    incoming: Arc<ServerConfig>,
    outgoing: Outgoing,
    /// When the certificate expires, in Unix seconds; `None` if that can't be read.
    pub expires_at: Option<i64>,
}

/// The settings for outgoing connections; a program that accepts none needs only these.
#[derive(Debug, Clone)]
pub struct Outgoing {
    context: Arc<ClientConfig>,
    /// The name that is sent to servers (SNI); `None` if none is sent.
    name: Option<ServerName<'static>>,
}

impl Contexts {
    /// Reads the files that the directives name.
    ///
    /// # Errors
    /// If a file is missing or invalid, or a directive can't be followed.
    pub fn load(settings: &Tls) -> Result<Contexts, Error> {
        let certificate = settings.certificate.as_ref().ok_or(Error::Unset("tls-cert-file"))?;
        let key = settings.key.as_ref().ok_or(Error::Unset("tls-key-file"))?;
        let provider = provider(settings)?;
        let own = identity(&provider, certificate.as_path(), key.as_path(), settings.key_password.as_ref())?;
        let theirs = client_identity(settings, &provider)?.unwrap_or_else(|| Arc::clone(&own));
        let authorities = files::store(&files::authorities(settings)?)?;
        let judges = settings.client_authentication != ClientAuthentication::No;
        if authorities.is_empty() && (judges || settings.cluster || settings.replication) {
            return Err(Error::NoAuthorities);
        }
        let provider = Arc::new(provider);
        let authorities = Arc::new(authorities);
        let versions = versions(settings)?;
        let algorithms = provider.signature_verification_algorithms;
        let verifier = Chain { authorities: Arc::clone(&authorities), checks_name: false, algorithms };
        Ok(Contexts {
            expires_at: own.cert.first().and_then(|certificate| crate::expiry::not_after(certificate)),
            incoming: Arc::new(incoming(settings, &provider, &versions, &authorities, own)?),
            outgoing: Outgoing::of(&provider, &versions, verifier, Some(theirs))?,
        })
    }

    /// Starts an encrypted connection with a client that has connected.
    ///
    /// # Errors
    /// If the library can't create one.
    pub fn accept(&self) -> Result<Stream, Error> {
        Ok(Stream::new(rustls::ServerConnection::new(Arc::clone(&self.incoming))?.into()))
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
        let provider = provider(settings)?;
        let own = client_identity(settings, &provider)?;
        let named = files::authorities(settings)?;
        let trusts_system = named.is_empty();
        let authorities = if trusts_system { files::store_of_the_system() } else { files::store(&named)? };
        if authorities.is_empty() {
            return Err(Error::NobodyTrusted);
        }
        let authorities = Arc::new(authorities);
        let algorithms = provider.signature_verification_algorithms;
        let verifier = Chain { authorities, checks_name: trusts_system && name.is_some(), algorithms };
        let outgoing = Outgoing::of(&Arc::new(provider), &versions(settings)?, verifier, own)?;
        Ok(Outgoing { name, ..outgoing })
    }

    fn of(
        provider: &Arc<CryptoProvider>,
        versions: &[&'static SupportedProtocolVersion],
        verifier: Chain,
        own: Option<Arc<CertifiedKey>>,
    ) -> Result<Outgoing, Error> {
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
        Ok(Outgoing { context: Arc::new(context), name: None })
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
        Ok(Stream::new(rustls::ClientConnection::new(Arc::clone(&self.context), name)?.into()))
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

/// Reads a certificate and its key.
fn identity(
    provider: &CryptoProvider,
    certificate: &Path,
    key: &Path,
    password: Option<&quorate_config::Secret>,
) -> Result<Arc<CertifiedKey>, Error> {
    let certificates = files::certificates(certificate)?;
    let secret = files::key(key, password)?;
    let secret = provider.key_provider.load_private_key(secret).map_err(|error| Error::Key(key.to_owned(), error))?;
    let identity = CertifiedKey::new(certificates, secret);
    match identity.keys_match() {
        Err(rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) => Err(Error::Mismatch(key.to_owned())),
        // This library can't read every certificate, for example those of version 1. The other end may accept them.
        _ => Ok(Arc::new(identity)),
    }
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
