//! Selects the cipher suites: `tls-ciphersuites` (TLS 1.3) and `tls-ciphers` (TLS 1.2), in OpenSSL's syntax for such
//! lists.
//!
//! A list names suites in order of preference. Suites that the library lacks are ignored: it has only those that are
//! still considered safe, and lists in use name many others. If no suite is left, the list is an error.

use rustls::crypto::CryptoProvider;
use rustls::{CipherSuite, ProtocolVersion, SupportedCipherSuite};

use crate::contexts::Error;

/// The suites of TLS 1.2 with their OpenSSL names.
const OLDER: [(CipherSuite, &str); 6] = [
    (CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, "ECDHE-ECDSA-AES256-GCM-SHA384"),
    (CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, "ECDHE-ECDSA-AES128-GCM-SHA256"),
    (CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256, "ECDHE-ECDSA-CHACHA20-POLY1305"),
    (CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384, "ECDHE-RSA-AES256-GCM-SHA384"),
    (CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256, "ECDHE-RSA-AES128-GCM-SHA256"),
    (CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256, "ECDHE-RSA-CHACHA20-POLY1305"),
];

/// The groups that contain all of our suites.
const EVERY: [&str; 7] = ["ALL", "DEFAULT", "HIGH", "ECDHE", "EECDH", "AEAD", "TLSv1.2"];

/// The suites of `provider` that the two directives select, in the order of the directives.
pub(crate) fn chosen(
    provider: &CryptoProvider,
    suites: Option<&str>,
    ciphers: Option<&str>,
) -> Result<Vec<SupportedCipherSuite>, Error> {
    let of = |version| {
        let suites = provider.cipher_suites.iter().copied();
        suites.filter(move |suite| suite.version().version == version).collect::<Vec<_>>()
    };
    let newer = of(ProtocolVersion::TLSv1_3);
    let older = of(ProtocolVersion::TLSv1_2);
    let mut chosen = match suites {
        None => newer,
        Some(list) => newer_of(&newer, list)?,
    };
    chosen.extend(match ciphers {
        None => older,
        Some(list) => older_of(&older, list)?,
    });
    Ok(chosen)
}

/// The available suites of a list for TLS 1.3.
fn newer_of(all: &[SupportedCipherSuite], list: &str) -> Result<Vec<SupportedCipherSuite>, Error> {
    let mut chosen: Vec<SupportedCipherSuite> = Vec::new();
    for word in words(list) {
        // The library names them TLS13_..., the standard TLS_...
        let is_named = |suite: &&SupportedCipherSuite| {
            let name = format!("{:?}", suite.suite());
            name.strip_prefix("TLS13_").is_some_and(|rest| word.strip_prefix("TLS_") == Some(rest))
        };
        if let Some(suite) = all.iter().find(is_named)
            && !chosen.contains(suite)
        {
            chosen.push(*suite);
        }
    }
    if chosen.is_empty() { Err(Error::NoSuite("tls-ciphersuites", list.to_owned())) } else { Ok(chosen) }
}

/// The available suites of a list for TLS 1.2.
fn older_of(all: &[SupportedCipherSuite], list: &str) -> Result<Vec<SupportedCipherSuite>, Error> {
    let mut chosen: Vec<SupportedCipherSuite> = Vec::new();
    let mut banned: Vec<SupportedCipherSuite> = Vec::new();
    for word in words(list) {
        let (sign, word) = match word.as_bytes()[0] {
            sign @ (b'!' | b'-' | b'+') => (sign, &word[1..]),
            _ => (b' ', word),
        };
        // To OpenSSL, RSA is a key exchange, which none of our suites has. We still let it add those for RSA certificates.
        if sign != b' ' && word.split('+').any(|group| group == "RSA") {
            continue;
        }
        let meant: Vec<SupportedCipherSuite> = all.iter().filter(|suite| is_meant(suite, word)).copied().collect();
        match sign {
            b'!' | b'-' => chosen.retain(|suite| !meant.contains(suite)),
            // The sort is stable, and moves them to the end.
            b'+' => chosen.sort_by_key(|suite| meant.contains(suite)),
            _ => {
                let fresh = meant.iter().filter(|suite| !chosen.contains(suite) && !banned.contains(suite));
                let fresh: Vec<_> = fresh.copied().collect();
                chosen.extend(fresh);
            }
        }
        if sign == b'!' {
            banned.extend(meant);
        }
    }
    if chosen.is_empty() { Err(Error::NoSuite("tls-ciphers", list.to_owned())) } else { Ok(chosen) }
}

/// Whether a word of a list selects a suite. The word may join several groups with `+`.
fn is_meant(suite: &SupportedCipherSuite, word: &str) -> bool {
    let Some((_, name)) = OLDER.iter().find(|(id, ..)| *id == suite.suite()) else { return false };
    let is_in = |group: &str| match group {
        "ECDSA" | "RSA" | "AES" | "AES128" | "AES256" | "CHACHA20" => name.contains(group),
        "aRSA" => name.contains("RSA"),
        "AESGCM" => name.contains("GCM"),
        _ => EVERY.contains(&group),
    };
    word == *name || word == format!("{:?}", suite.suite()) || word.split('+').all(is_in)
}

fn words(list: &str) -> impl Iterator<Item = &str> {
    list.split([':', ',', ' ']).filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::crypto::aws_lc_rs::default_provider;

    fn names(suites: Option<&str>, ciphers: Option<&str>) -> Result<Vec<String>, String> {
        let chosen = chosen(&default_provider(), suites, ciphers).map_err(|error| error.to_string())?;
        Ok(chosen.iter().map(|suite| format!("{:?}", suite.suite())).collect())
    }

    #[test]
    fn without_a_list_there_is_all_that_the_library_has_and_each_has_a_name_in_openssl() {
        let all = names(None, None).unwrap();
        assert_eq!(all.len(), 9);
        for suite in default_provider().cipher_suites {
            let is_newer = suite.version().version == ProtocolVersion::TLSv1_3;
            assert!(is_newer || OLDER.iter().any(|(id, ..)| *id == suite.suite()), "{suite:?}");
        }
    }

    #[test]
    fn a_list_has_its_own_order_and_what_is_not_there_is_left_out() {
        let suites = "TLS_CHACHA20_POLY1305_SHA256:TLS_AES_128_CCM_SHA256:TLS_AES_128_GCM_SHA256";
        let ciphers = "DHE-RSA-AES256-GCM-SHA384:ECDHE-RSA-AES128-GCM-SHA256:ECDHE-ECDSA-CHACHA20-POLY1305";
        let expected = [
            "TLS13_CHACHA20_POLY1305_SHA256",
            "TLS13_AES_128_GCM_SHA256",
            "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
            "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
        ];
        assert_eq!(names(Some(suites), Some(ciphers)).unwrap(), expected);
    }

    #[test]
    fn kinds_are_added_taken_away_and_banned() {
        let tls13 = names(None, None).unwrap().iter().filter(|name| name.starts_with("TLS13")).count();
        let older = |list: &str| names(None, Some(list)).map(|names| names[tls13..].to_vec());
        assert_eq!(older("HIGH:!aNULL:!MD5").unwrap().len(), 6);
        assert_eq!(older("ALL:!COMPLEMENTOFDEFAULT").unwrap().len(), 6);
        assert_eq!(["ALL:!RSA", "ALL:!aRSA", "RSA"].map(|list| older(list).unwrap().len()), [6, 3, 3]);
        assert_eq!(older("ECDHE+AESGCM:!ECDSA").unwrap().len(), 2);
        assert_eq!(older("!CHACHA20:ALL").unwrap().len(), 4);
        assert_eq!(
            older("ALL:-AES:+ECDSA").unwrap(),
            ["TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256", "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256"]
        );
    }

    #[test]
    fn a_list_of_which_nothing_is_left_is_refused() {
        assert!(names(Some("TLS_AES_128_CCM_SHA256"), None).unwrap_err().contains("tls-ciphersuites"));
        assert!(names(None, Some("AES256-SHA:RC4")).unwrap_err().contains("tls-ciphers"));
        assert!(names(None, Some("ALL:!ALL")).is_err());
        assert!(names(None, Some("COMPLEMENTOFDEFAULT")).is_err());
    }
}
