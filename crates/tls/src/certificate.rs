//! Reads the dates, the names and the issuers of a certificate (RFC 5280). The TLS library only checks them.
//!
//! Nothing here grants trust. That is left to the library's verifiers.

use std::net::IpAddr;

use jiff::Timestamp;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::CertificateDer;

use crate::der::{INTEGER, Items, OBJECT, OCTETS, SEQUENCE};

const BOOLEAN: u8 = 0x01;
const BITS: u8 = 0x03;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
const VERSION: u8 = 0xa0;
const EXTENSIONS: u8 = 0xa3;
const DNS_NAME: u8 = 0x82;
const IP_ADDRESS: u8 = 0x87;
const SUBJECT_ALT_NAME: &[u8] = &[0x55, 0x1d, 0x11];

#[derive(Clone, Copy)]
pub(crate) struct Certificate<'a> {
    pub(crate) der: &'a [u8],
    pub(crate) not_before: Timestamp,
    pub(crate) not_after: Timestamp,
    issuer: &'a [u8],
    subject: &'a [u8],
    key_algorithm: &'a [u8],
    key: &'a [u8],
    extensions: &'a [u8],
    signed_part: &'a [u8],
    signature_algorithm: &'a [u8],
    signature: &'a [u8],
}

impl<'a> Certificate<'a> {
    pub(crate) fn parse(der: &'a [u8]) -> Option<Certificate<'a>> {
        let content = Items(der).take(SEQUENCE)?;
        let mut parts = Items(content);
        let mut fields = Items(parts.take(SEQUENCE)?);
        let signed_part = content.strip_suffix(parts.0)?;
        // Version 1 lacks this field.
        fields.take(VERSION);
        // The serial number, and a copy of the signature's algorithm.
        fields.take(INTEGER)?;
        fields.take(SEQUENCE)?;
        let issuer = fields.take(SEQUENCE)?;
        let mut validity = Items(fields.take(SEQUENCE)?);
        let subject = fields.take(SEQUENCE)?;
        let mut key = Items(fields.take(SEQUENCE)?);
        Some(Certificate {
            der,
            not_before: time(&mut validity)?,
            not_after: time(&mut validity)?,
            issuer,
            subject,
            key_algorithm: key.take(SEQUENCE)?,
            key: bits(&mut key)?,
            extensions: fields.take(EXTENSIONS).unwrap_or_default(),
            signed_part,
            signature_algorithm: parts.take(SEQUENCE)?,
            signature: bits(&mut parts)?,
        })
    }

    /// The host names and IP addresses that it is for.
    pub(crate) fn names(&self) -> Vec<String> {
        let list = self.extension(SUBJECT_ALT_NAME).and_then(|value| Items(value).take(SEQUENCE));
        let mut items = Items(list.unwrap_or_default());
        let mut names = Vec::new();
        while let Some(&kind) = items.0.first()
            && let Some(name) = items.take(kind)
        {
            match (kind, <[u8; 4]>::try_from(name), <[u8; 16]>::try_from(name)) {
                (DNS_NAME, _, _) => names.push(name.to_ascii_lowercase().escape_ascii().to_string()),
                (IP_ADDRESS, Ok(address), _) => names.push(IpAddr::from(address).to_string()),
                (IP_ADDRESS, _, Ok(address)) => names.push(IpAddr::from(address).to_string()),
                _ => {}
            }
        }
        names
    }

    fn extension(&self, id: &[u8]) -> Option<&'a [u8]> {
        let mut all = Items(Items(self.extensions).take(SEQUENCE)?);
        loop {
            let mut extension = Items(all.take(SEQUENCE)?);
            if extension.take(OBJECT)? == id {
                // Only a critical extension has this field.
                extension.take(BOOLEAN);
                return extension.take(OCTETS);
            }
        }
    }

    /// The name alone is not enough: an old CA and its successor often have the same one.
    fn is_issued_by(&self, issuer: &Certificate<'_>) -> bool {
        if self.issuer != issuer.subject {
            return false;
        }
        aws_lc_rs::default_provider().signature_verification_algorithms.all.iter().any(|algorithm| {
            let fits_key = *algorithm.public_key_alg_id() == *issuer.key_algorithm;
            let fits_signature = *algorithm.signature_alg_id() == *self.signature_algorithm;
            fits_key
                && fits_signature
                && algorithm.verify_signature(issuer.key, self.signed_part, self.signature).is_ok()
        })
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
    let (roots, others): (Vec<_>, Vec<_>) = parse(authorities).partition(|it| it.issuer == it.subject);
    let groups = [roots, parse(chain).collect(), others];
    let mut path = Vec::new();
    let mut next = chain.first().and_then(|der| Certificate::parse(der));
    while let Some(last) = next {
        path.push(last);
        let is_new = |issuer: &&Certificate<'_>| path.iter().all(|known| known.key != issuer.key);
        next = groups.iter().find_map(|group| {
            let issuers = group.iter().filter(is_new).filter(|issuer| last.is_issued_by(issuer));
            issuers.max_by_key(|issuer| (issuer.not_before <= now, issuer.not_after)).copied()
        });
    }
    path
}

/// The first byte only counts unused bits.
fn bits<'a>(items: &mut Items<'a>) -> Option<&'a [u8]> {
    items.take(BITS)?.get(1..)
}

fn time(items: &mut Items<'_>) -> Option<Timestamp> {
    let kind = *items.0.first()?;
    let text = std::str::from_utf8(items.take(kind)?).ok()?;
    let century = match kind {
        UTC_TIME if text < "50" => "20",
        UTC_TIME => "19",
        GENERALIZED_TIME => "",
        _ => return None,
    };
    let time = jiff::civil::DateTime::strptime("%Y%m%d%H%M%SZ", format!("{century}{text}")).ok()?;
    // The last day of 9999 means "never", and is beyond the range of a timestamp.
    Some(jiff::tz::Offset::UTC.to_timestamp(time).unwrap_or(Timestamp::MAX))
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
