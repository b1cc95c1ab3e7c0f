//! Reads the time at which a certificate expires. The TLS library only checks it.

use crate::der::{INTEGER, Items, SEQUENCE};

const VERSION: u8 = 0xa0;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;

/// `notAfter` of a certificate in DER (RFC 5280), in Unix seconds.
pub(crate) fn not_after(certificate: &[u8]) -> Option<i64> {
    let mut fields = Items(Items(Items(certificate).take(SEQUENCE)?).take(SEQUENCE)?);
    if fields.0.first() == Some(&VERSION) {
        fields.take(VERSION)?;
    }
    // The serial number, the algorithm of the signature, and the issuer.
    for kind in [INTEGER, SEQUENCE, SEQUENCE] {
        fields.take(kind).map(drop)?;
    }
    let mut validity = Items(fields.take(SEQUENCE)?);
    time(&mut validity)?;
    time(&mut validity)
}

fn time(items: &mut Items<'_>) -> Option<i64> {
    let kind = *items.0.first()?;
    let text = std::str::from_utf8(items.take(kind)?).ok()?;
    let century = match kind {
        UTC_TIME if text < "50" => "20",
        UTC_TIME => "19",
        GENERALIZED_TIME => "",
        _ => return None,
    };
    let time = jiff::civil::DateTime::strptime("%Y%m%d%H%M%SZ", format!("{century}{text}")).ok()?;
    Some(jiff::tz::Offset::UTC.to_timestamp(time).ok()?.as_second())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_of_a_time_are_read_and_no_part_of_a_certificate_panics() {
        for (year, expected) in [(2031, 1_925_078_400), (2060, 2_840_227_200)] {
            let mut params = rcgen::CertificateParams::default();
            params.not_after = rcgen::date_time_ymd(year, 1, 2);
            let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
            let der = certificate.der();
            assert_eq!(not_after(der), Some(expected));
            assert!((0..der.len()).all(|len| not_after(&der[..len]).is_none()));
        }
    }
}
