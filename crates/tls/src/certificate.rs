//! Reads the dates, the names and the issuers of a certificate (RFC 5280). The TLS library only checks them.
//!
//! Nothing here grants trust. That is left to the library's verifiers.

use std::net::IpAddr;

use jiff::Timestamp;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::time::ASN1Time;

#[derive(Clone)]
pub(crate) struct Certificate<'a> {
    pub(crate) der: &'a [u8],
    pub(crate) not_before: Timestamp,
    pub(crate) not_after: Timestamp,
    fields: X509Certificate<'a>,
}

impl<'a> Certificate<'a> {
    pub(crate) fn parse(der: &'a [u8]) -> Option<Certificate<'a>> {
        let (_, fields) = x509_parser::parse_x509_certificate(der).ok()?;
        let not_before = timestamp(fields.validity.not_before);
        let not_after = timestamp(fields.validity.not_after);
        Some(Certificate { der, not_before, not_after, fields })
    }

    /// The host names and IP addresses that it is for.
    pub(crate) fn names(&self) -> Vec<String> {
        let Ok(Some(extension)) = self.fields.subject_alternative_name() else { return Vec::new() };
        extension.value.general_names.iter().filter_map(host_of).collect()
    }

    fn key(&self) -> &[u8] {
        &self.fields.public_key().subject_public_key.data
    }

    fn names_as_issuer(&self, issuer: &Certificate<'_>) -> bool {
        self.fields.issuer.as_raw() == issuer.fields.subject.as_raw()
    }

    /// The name alone is not enough: an old CA and its successor often have the same one.
    fn is_issued_by(&self, issuer: &Certificate<'_>) -> bool {
        if !self.names_as_issuer(issuer) {
            return false;
        }
        let signed_part = self.fields.tbs_certificate.as_ref();
        let signature = &self.fields.signature_value.data;
        // Any algorithm that accepts the signature shows who has made it.
        let algorithms = aws_lc_rs::default_provider().signature_verification_algorithms.all;
        algorithms.iter().any(|algorithm| algorithm.verify_signature(issuer.key(), signed_part, signature).is_ok())
    }
}

/// The first certificate of `chain`, its issuer, and so on, as far as the two lists have them.
///
/// Clients stop at a root that they trust, and otherwise depend on the intermediates that they get. So these come first, in this order.
pub(crate) fn path<'a>(
    chain: &'a [CertificateDer<'static>],
    authorities: &'a [CertificateDer<'static>],
    now: Timestamp,
) -> Vec<Certificate<'a>> {
    let parse = |list: &'a [CertificateDer<'static>]| list.iter().filter_map(|der| Certificate::parse(der));
    let (roots, others): (Vec<_>, Vec<_>) = parse(authorities).partition(|it| it.names_as_issuer(it));
    let groups = [roots, parse(chain).collect(), others];
    let mut path: Vec<Certificate<'_>> = Vec::new();
    let mut next = chain.first().and_then(|der| Certificate::parse(der));
    while let Some(last) = next {
        path.push(last.clone());
        let is_new = |issuer: &&Certificate<'_>| path.iter().all(|known| known.key() != issuer.key());
        next = groups.iter().find_map(|group| {
            let issuers = group.iter().filter(is_new).filter(|issuer| last.is_issued_by(issuer));
            issuers.max_by_key(|issuer| (issuer.not_before <= now, issuer.not_after)).cloned()
        });
    }
    path
}

fn host_of(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) => Some(name.as_bytes().to_ascii_lowercase().escape_ascii().to_string()),
        GeneralName::IPAddress(bytes) => {
            let version_4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let version_6 = <[u8; 16]>::try_from(bytes).map(IpAddr::from);
            version_4.or(version_6).ok().map(|address| address.to_string())
        }
        _ => None,
    }
}

fn timestamp(time: ASN1Time) -> Timestamp {
    // The last day of 9999 means "never", and is beyond the range of a timestamp.
    Timestamp::from_second(time.timestamp()).unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_both_forms_of_a_time_are_read_and_no_part_of_a_certificate_panics() {
        for (year, expected) in [(2031, 1_925_078_400), (2060, 2_840_227_200)] {
            let names = ["*.example", "10.0.0.1", "::1"].map(str::to_owned);
            let mut params = rcgen::CertificateParams::new(names.clone()).unwrap();
            params.not_after = rcgen::date_time_ymd(year, 1, 2);
            let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
            let der = certificate.der();
            let parsed = Certificate::parse(der).unwrap();
            assert_eq!(parsed.not_after.as_second(), expected);
            assert_eq!(parsed.names(), names);
            assert!((0..der.len()).all(|len| Certificate::parse(&der[..len]).is_none()));
        }
    }
}
