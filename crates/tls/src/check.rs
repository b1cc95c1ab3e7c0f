//! The one check of certificates: chain, usage, names and dates. `quorate init`, the start, each reload and the warnings all use it.
//!
//! It asks the verifiers of a real handshake, with our own CAs in place of the peer's. That is only a guess at the peer's view, so a
//! fault never prevents a start. But new files must have no fault that the files in use lack.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, RootCertStore};

use crate::certificate::{self, Certificate};

/// `quorate status` and the alert use the same time.
const EXPIRY_NOTICE: SignedDuration = SignedDuration::from_hours(30 * 24);

/// The end of a connection that presents a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Server,
    Client,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultKind {
    /// The CAs can't verify the certificate.
    Chain,
    Usage,
    Name,
    /// The certificate has expired, or is not valid yet.
    Dates,
    /// The same for an intermediate or the CA.
    IssuerDates,
}

/// A reason for which peers or clients would refuse a certificate.
#[derive(Debug, Clone)]
pub struct Fault {
    pub kind: FaultKind,
    /// The fault, its file and its remedy.
    pub text: String,
}

/// The time in which one certificate of a chain is valid.
#[derive(Debug, Clone)]
pub struct Validity {
    /// Such as "the CA certificate in ca.crt".
    pub subject: String,
    not_before: Timestamp,
    not_after: Timestamp,
}

/// The result of the check at one moment.
#[derive(Debug, Clone, Default)]
pub struct Report {
    pub faults: Vec<Fault>,
    /// Among our certificates, their intermediates and their CAs; `None` without a certificate.
    pub first_to_expire: Option<Validity>,
    /// Why the files on disk are not those in use.
    pub(crate) refusal: Option<String>,
}

/// The trusted CAs.
#[derive(Debug, Clone)]
pub(crate) struct Authorities {
    /// Their file or directory, for messages.
    pub(crate) place: String,
    pub(crate) certificates: Vec<CertificateDer<'static>>,
    pub(crate) store: Arc<RootCertStore>,
}

/// The demands on one of our certificates.
#[derive(Debug, Clone)]
pub(crate) struct Purpose {
    pub(crate) role: Role,
    /// Whether nodes with the same CAs verify it. Otherwise the CAs may be only for the other end's certificates.
    pub(crate) has_peers: bool,
    pub(crate) names: Vec<String>,
}

/// One of our certificates, with the findings that don't depend on the time.
#[derive(Debug)]
pub(crate) struct Checked {
    purpose: Purpose,
    file: PathBuf,
    chain: Vec<CertificateDer<'static>>,
    /// From our certificate up to its CA.
    validities: Vec<Validity>,
    findings: Vec<Fault>,
}

impl Checked {
    /// `chain` begins with our certificate.
    pub(crate) fn new(
        file: &Path,
        chain: &[CertificateDer<'static>],
        authorities: &Authorities,
        purpose: Purpose,
    ) -> Checked {
        let shown = file.display();
        let mut validities = Vec::new();
        for certificate in certificate::path(chain, &authorities.certificates, Timestamp::now()) {
            let subject = if validities.is_empty() {
                format!("the certificate in {shown}")
            } else if authorities.certificates.iter().any(|der| **der == *certificate.der) {
                format!("the CA certificate in {}", authorities.place)
            } else {
                format!("an intermediate certificate in {shown}")
            };
            validities.push(Validity { subject, not_before: certificate.not_before, not_after: certificate.not_after });
        }
        let mut checked =
            Checked { purpose, file: file.to_owned(), chain: chain.to_vec(), validities, findings: Vec::new() };
        if let Err(error) = checked.verify(authorities) {
            checked.findings.push(checked.fault_of(&error, authorities));
        }
        if let Some(missing) = checked.missing_of(&checked.purpose.names) {
            let text = format!(
                "the certificate in {shown} is not for {missing}, so clients that check the name refuse it. \
                 Use one with that subjectAltName"
            );
            checked.findings.push(Fault { kind: FaultKind::Name, text });
        }
        checked
    }

    /// Verifies the chain at a time at which it is valid, so that an expiry hides no other fault.
    fn verify(&self, authorities: &Authorities) -> Result<(), rustls::Error> {
        let (own, intermediates) = self.chain.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
        let mut time = Timestamp::now();
        for validity in self.validities.iter().rev() {
            time = time.max(validity.not_before).min(validity.not_after);
        }
        let time = UnixTime::since_unix_epoch(Duration::from_secs(time.as_second().try_into().unwrap_or(0)));
        let provider = aws_lc_rs::default_provider();
        match self.purpose.role {
            Role::Server => {
                let own = ParsedCertificate::try_from(own)?;
                let algorithms = provider.signature_verification_algorithms.all;
                verify_server_cert_signed_by_trust_anchor(&own, &authorities.store, intermediates, time, algorithms)
            }
            Role::Client => {
                let builder =
                    WebPkiClientVerifier::builder_with_provider(Arc::clone(&authorities.store), Arc::new(provider));
                let verifier = builder.build().map_err(|_| CertificateError::UnknownIssuer)?;
                verifier.verify_client_cert(own, intermediates, time).map(|_| ())
            }
        }
    }

    fn fault_of(&self, error: &rustls::Error, authorities: &Authorities) -> Fault {
        use CertificateError::{BadSignature, InvalidPurpose, InvalidPurposeContext, UnknownIssuer};
        let file = self.file.display();
        let place = &authorities.place;
        let text = match error {
            rustls::Error::InvalidCertificate(InvalidPurpose | InvalidPurposeContext { .. }) => {
                let usage = if self.purpose.role == Role::Server { "serverAuth" } else { "clientAuth" };
                let text =
                    format!("the certificate in {file} does not allow {usage}. Use one with that extendedKeyUsage");
                return Fault { kind: FaultKind::Usage, text };
            }
            rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature) => format!(
                "no CA in {place} has signed the certificate in {file}. Use one of the right CA, and append its intermediates"
            ),
            _ => format!(
                "the certificate in {file} can't be verified with {place} ({error}). \
                 Use one of X.509 version 3 from that CA, and not the CA's own"
            ),
        };
        Fault { kind: FaultKind::Chain, text }
    }

    fn names(&self) -> Vec<String> {
        self.chain.first().and_then(|der| Certificate::parse(der)).map(|own| own.names()).unwrap_or_default()
    }

    /// Lists those of `names` that the certificate is not for; `None` if it is for all.
    fn missing_of(&self, names: &[String]) -> Option<String> {
        let listed = self.names();
        let own = ParsedCertificate::try_from(self.chain.first()?);
        let mut missing = Vec::new();
        for name in names {
            let is_covered = match (&own, ServerName::try_from(name.as_str())) {
                (Ok(own), Ok(name)) => verify_server_name(own, &name).is_ok(),
                // A wildcard is no server's name.
                _ => listed.contains(name),
            };
            if !is_covered {
                missing.push(name.as_str());
            }
        }
        if missing.is_empty() { None } else { Some(missing.join(", ")) }
    }

    fn matters(&self, kind: FaultKind) -> bool {
        kind != FaultKind::Chain || self.purpose.has_peers
    }

    fn finding(&self, kind: FaultKind) -> Option<&Fault> {
        self.findings.iter().find(|fault| fault.kind == kind)
    }

    fn faults(&self, now: Timestamp) -> Vec<Fault> {
        let mut faults = Vec::new();
        for (depth, Validity { subject, not_before, not_after }) in self.validities.iter().enumerate() {
            let kind = if depth == 0 { FaultKind::Dates } else { FaultKind::IssuerDates };
            if now > *not_after {
                faults.push(Fault { kind, text: format!("{subject} expired at {not_after}. Replace it") });
            } else if now < *not_before {
                let text = format!("{subject} is not valid before {not_before}. Wait, or correct the clock");
                faults.push(Fault { kind, text });
            }
        }
        faults.extend(self.findings.iter().filter(|fault| self.matters(fault.kind)).cloned());
        faults
    }

    /// A fault that `old` lacks. Not even an operator's order puts such a certificate in use.
    pub(crate) fn new_fault(&self, old: &Checked, now: Timestamp) -> Option<String> {
        let known = old.faults(now);
        // A changed directive can turn up a fault that the old files had, too.
        let was_fine = |kind| match kind {
            FaultKind::Name => old.missing_of(&self.purpose.names).is_none(),
            _ => old.matters(kind) && known.iter().all(|fault| fault.kind != kind),
        };
        self.faults(now).into_iter().find(|fault| was_fine(fault.kind)).map(|fault| fault.text)
    }

    /// A change that may be meant, but may also lock somebody out. It waits for an order, or until `old` fails.
    pub(crate) fn doubt(&self, old: &Checked, authorities: &Authorities) -> Option<String> {
        if old.finding(FaultKind::Chain).is_none() {
            if let Some(fault) = self.finding(FaultKind::Chain) {
                return Some(fault.text.clone());
            }
            if self.purpose.has_peers && old.verify(authorities).is_err() {
                let place = &authorities.place;
                return Some(format!(
                    "{place} lacks the CA of the previous certificate, which other nodes may still use"
                ));
            }
        }
        if self.purpose.role == Role::Client {
            return None;
        }
        let missing = self.missing_of(&old.names())?;
        Some(format!("the certificate in {} is no longer for {missing}", self.file.display()))
    }
}

impl Validity {
    /// 0 after the expiry.
    pub fn seconds_left(&self) -> i64 {
        (self.not_after.as_second() - Timestamp::now().as_second()).max(0)
    }
}

impl Report {
    pub(crate) fn of(all: &[Checked], now: Timestamp) -> Report {
        let mut faults: Vec<Fault> = Vec::new();
        for fault in all.iter().flat_map(|checked| checked.faults(now)) {
            // One certificate may have both roles.
            if faults.iter().all(|known| known.text != fault.text) {
                faults.push(fault);
            }
        }
        let validities = all.iter().flat_map(|checked| &checked.validities);
        let first_to_expire = validities.min_by_key(|validity| validity.not_after).cloned();
        Report { faults, first_to_expire, refusal: None }
    }

    /// The refusal of changed files, and the faults of those in use.
    pub fn problems(&self) -> Vec<String> {
        self.refusal.iter().chain(self.faults.iter().map(|fault| &fault.text)).cloned().collect()
    }

    /// The problems, and an expiry within 30 days.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = self.problems();
        if let Some(first) = &self.first_to_expire
            && (1..=EXPIRY_NOTICE.as_secs()).contains(&first.seconds_left())
        {
            warnings.push(format!("{} expires at {}. Replace it", first.subject, first.not_after));
        }
        warnings
    }
}
