//! Reads certificates and keys from PEM files.

use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use quorate_config::{Secret, Text, Tls};
use rustls::RootCertStore;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};

use crate::contexts::Error;
use crate::encrypted_key;

/// A path as the value of a directive.
pub(crate) fn directive(path: &Path) -> Text {
    Text::from(path.as_os_str().as_bytes())
}

/// All files that the directives name.
pub(crate) fn paths(settings: &Tls) -> Vec<PathBuf> {
    let named = [
        &settings.certificate,
        &settings.key,
        &settings.client_certificate,
        &settings.client_key,
        &settings.authorities,
    ];
    let mut paths = Vec::from_iter(named.into_iter().flatten().map(|file| file.as_path().to_owned()));
    if let Some(directory) = &settings.authorities_directory {
        paths.extend(files_of(directory.as_path()).unwrap_or_default());
    }
    paths
}

/// The certificates of a file; at least one.
pub(crate) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let found = read_certificates(path)?;
    if found.is_empty() { Err(Error::NoCertificate(path.to_owned())) } else { Ok(found) }
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let bytes = read(path)?;
    CertificateDer::pem_slice_iter(&bytes)
        .collect::<Result<_, _>>()
        .map_err(|error| Error::NotPem(path.to_owned(), error))
}

/// The PEM label of an encrypted key.
const ENCRYPTED: &str = "ENCRYPTED PRIVATE KEY";

/// Reads the private key of a file, and decrypts it if necessary.
pub(crate) fn key(path: &Path, password: Option<&Secret>) -> Result<PrivateKeyDer<'static>, Error> {
    let bytes = read(path)?;
    let has = |mark: &str| bytes.windows(mark.len()).any(|window| window == mark.as_bytes());
    if has("Proc-Type: 4,ENCRYPTED") {
        return Err(Error::EncryptedKey(path.to_owned()));
    }
    if has(ENCRYPTED) {
        return decrypted(path, &bytes, password.ok_or_else(|| Error::NoPassword(path.to_owned()))?);
    }
    match PrivateKeyDer::from_pem_slice(&bytes) {
        Ok(key) => Ok(key),
        Err(pem::Error::NoItemsFound) => Err(Error::NoKey(path.to_owned())),
        Err(error) => Err(Error::NotPem(path.to_owned(), error)),
    }
}

fn decrypted(path: &Path, bytes: &[u8], password: &Secret) -> Result<PrivateKeyDer<'static>, Error> {
    // The library knows only the label of plain keys. The text between the labels has the same form.
    let plain = String::from_utf8_lossy(bytes).replace(ENCRYPTED, "PRIVATE KEY");
    let der =
        PrivatePkcs8KeyDer::from_pem_slice(plain.as_bytes()).map_err(|error| Error::NotPem(path.to_owned(), error))?;
    let key = encrypted_key::decrypt(der.secret_pkcs8_der(), password.reveal());
    let key = key.ok_or_else(|| Error::EncryptedKey(path.to_owned()))?;
    Ok(PrivatePkcs8KeyDer::from(key).into())
}

/// The certificates of the trusted CAs: those of a file, and those of every file in a directory.
pub(crate) fn authorities(settings: &Tls) -> Result<Vec<CertificateDer<'static>>, Error> {
    let mut found = Vec::new();
    if let Some(file) = &settings.authorities {
        let path = file.as_path();
        found = certificates(path)?;
        store(&found).map_err(|error| Error::Certificate(path.to_owned(), error))?;
    }
    if let Some(directory) = &settings.authorities_directory {
        for path in files_of(directory.as_path())? {
            // A directory made for OpenSSL holds each certificate under two names, and perhaps other files. These are
            // ignored.
            let certificates = read_certificates(&path).unwrap_or_default().into_iter();
            found.extend(certificates.filter(|certificate| store(std::slice::from_ref(certificate)).is_ok()));
        }
        if found.is_empty() {
            return Err(Error::NoCertificate(directory.as_path().to_owned()));
        }
    }
    Ok(found)
}

/// Parses the certificates of trusted CAs.
pub(crate) fn store(certificates: &[CertificateDer<'static>]) -> Result<RootCertStore, rustls::Error> {
    let mut store = RootCertStore::empty();
    for certificate in certificates {
        store.add(certificate.clone())?;
    }
    Ok(store)
}

/// Where systems keep their trusted CAs. The first file that exists is used; the one that SSL_CERT_FILE names precedes
/// them.
const OF_THE_SYSTEM: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// The certificates of the CAs that the system trusts; none if there is no readable file.
pub(crate) fn authorities_of_the_system() -> Vec<CertificateDer<'static>> {
    let named = std::env::var_os("SSL_CERT_FILE").map(PathBuf::from);
    let mut known = named.into_iter().chain(OF_THE_SYSTEM.map(PathBuf::from));
    known.find(|path| path.is_file()).and_then(|path| read_certificates(&path).ok()).unwrap_or_default()
}

/// As [`authorities_of_the_system`], without those that the library can't read.
pub(crate) fn store_of_the_system() -> RootCertStore {
    let mut store = RootCertStore::empty();
    store.add_parsable_certificates(authorities_of_the_system());
    store
}

fn files_of(directory: &Path) -> Result<Vec<PathBuf>, Error> {
    let failed = |error: std::io::Error| Error::Unreadable(directory.to_owned(), error);
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(directory).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        if path.is_file() {
            paths.push(path);
        }
    }
    paths.sort();
    Ok(paths)
}

fn read(path: &Path) -> Result<Vec<u8>, Error> {
    let bytes = quorate_stdx::file::read_text(path).map_err(|error| Error::Unreadable(path.to_owned(), error))?;
    // `cat` joins two lines if a file lacks its last line break.
    let text = String::from_utf8_lossy(&bytes).replace('\u{feff}', "");
    Ok(text.replace("----------BEGIN ", "-----\n-----BEGIN ").into_bytes())
}
