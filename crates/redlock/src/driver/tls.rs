//! The certificates for `rediss://` addresses.

use redis::{Client, ClientTlsConfig, ConnectionAddr, ConnectionInfo, TlsCertificates};

use super::builder::BuildError;

#[derive(Clone, Default)]
pub(super) struct Certificates {
    /// PEM text; `None` for the authorities of the system.
    pub(super) authorities: Option<Vec<u8>>,
    pub(super) client: Option<ClientTlsConfig>,
}

impl Certificates {
    /// Adds the certificates to an address with TLS, and returns any other as it is.
    pub(super) fn apply(&self, info: ConnectionInfo) -> Result<ConnectionInfo, BuildError> {
        if !matches!(info.addr(), ConnectionAddr::TcpTls { .. }) {
            return Ok(info);
        }
        // redis-rs panics if a program links two providers and has chosen none. An error means that it has chosen one.
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let text = format!("rediss://{}", info.addr());
        let certificates = TlsCertificates { client_tls: self.client.clone(), root_cert: self.authorities.clone() };
        match Client::build_with_tls(info, certificates) {
            Ok(client) => Ok(client.get_connection_info().clone()),
            Err(error) => Err(BuildError::Address { text, why: format!("its certificates are invalid: {error}") }),
        }
    }
}

impl std::fmt::Debug for Certificates {
    /// Leaves the private key out.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Certificates").finish_non_exhaustive()
    }
}
