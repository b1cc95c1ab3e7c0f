//! Decrypts private keys: PKCS #8 as OpenSSL writes it (RFC 8018, PBES2 with PBKDF2 and AES-CBC).
//!
//! The older PEM format with a `DEK-Info` line is not supported, because its encryption is weak.

use std::num::NonZeroU32;

use aws_lc_rs::cipher::{self, DecryptionContext, PaddedBlockDecryptingKey, UnboundCipherKey};
use aws_lc_rs::{iv::FixedLength, pbkdf2};
use pkcs8::EncryptedPrivateKeyInfoRef;
use pkcs8::pkcs5::pbes2::{EncryptionScheme, Pbkdf2Params, Pbkdf2Prf};

/// Most rounds of PBKDF2. More would delay the start for long; OpenSSL makes 2,048.
const MOST_ROUNDS: u32 = 10_000_000;

/// Decrypts `der`, an EncryptedPrivateKeyInfo. `None` if it is invalid or not supported, or if the password is wrong.
pub(crate) fn decrypt(der: &[u8], password: &[u8]) -> Option<Vec<u8>> {
    let info = EncryptedPrivateKeyInfoRef::try_from(der).ok()?;
    let scheme = info.encryption_algorithm.pbes2()?;
    let (algorithm, iv) = match scheme.encryption {
        EncryptionScheme::Aes128Cbc { iv } => (&cipher::AES_128, iv),
        EncryptionScheme::Aes192Cbc { iv } => (&cipher::AES_192, iv),
        EncryptionScheme::Aes256Cbc { iv } => (&cipher::AES_256, iv),
        _ => return None,
    };
    let key = derive_key(scheme.kdf.pbkdf2()?, password, scheme.encryption.key_size())?;
    let key = UnboundCipherKey::new(algorithm, &key).ok()?;
    let key = PaddedBlockDecryptingKey::cbc_pkcs7(key).ok()?;
    let context = DecryptionContext::Iv128(FixedLength::from(iv));
    let mut encrypted = info.encrypted_data.as_bytes().to_vec();
    key.decrypt(&mut encrypted, context).ok().map(|key| key.to_vec())
}

/// `None` if the parameters are invalid or not supported.
fn derive_key(parameters: &Pbkdf2Params, password: &[u8], key_length: usize) -> Option<Vec<u8>> {
    let has_other_length = parameters.key_length.is_some_and(|length| usize::from(length) != key_length);
    if has_other_length || parameters.iteration_count > MOST_ROUNDS {
        return None;
    }
    let digest = match parameters.prf {
        Pbkdf2Prf::HmacWithSha1 => pbkdf2::PBKDF2_HMAC_SHA1,
        Pbkdf2Prf::HmacWithSha256 => pbkdf2::PBKDF2_HMAC_SHA256,
        Pbkdf2Prf::HmacWithSha384 => pbkdf2::PBKDF2_HMAC_SHA384,
        Pbkdf2Prf::HmacWithSha512 => pbkdf2::PBKDF2_HMAC_SHA512,
        _ => return None,
    };
    let rounds = NonZeroU32::new(parameters.iteration_count)?;
    let mut key = vec![0; key_length];
    pbkdf2::derive(digest, rounds, parameters.salt.as_ref(), password, &mut key);
    Some(key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::pki_types::PrivatePkcs8KeyDer;
    use rustls::pki_types::pem::PemObject as _;

    /// A key that OpenSSL has made, encrypted with the password `secret`.
    const KEY: &str = "-----BEGIN PRIVATE KEY-----
MIHsMFcGCSqGSIb3DQEFDTBKMCkGCSqGSIb3DQEFDDAcBAiSbkvSqpAB3wICCAAw
DAYIKoZIhvcNAgkFADAdBglghkgBZQMEASoEEBxSnykUqR5YKTISQZsFxJQEgZB5
gqup0sxe3tWUpRFOJdRs1jIZjAXKTrjyBLAKQTC6lmaK3l+0ZvzlyH93SDLd9agQ
x8bEfBrr4Kbgfye/6/5BXNWFvFI23vcG6Deln+Y8rUklD0IowkXEpSVnPa9bnxBA
zBNEDV+o0rt+sc5ENnmxuHnSq1/9TkaK48qRAsSZO9Nkw6cKtPUj7fStpPp6Ldc=
-----END PRIVATE KEY-----";

    #[test]
    fn what_openssl_has_encrypted_is_read_with_its_password_alone() {
        let der = PrivatePkcs8KeyDer::from_pem_slice(KEY.as_bytes()).unwrap();
        let der = der.secret_pkcs8_der();
        let key = decrypt(der, b"secret").unwrap();
        assert!(rustls::crypto::aws_lc_rs::sign::any_ecdsa_type(&PrivatePkcs8KeyDer::from(key).into()).is_ok());
        for wrong in [&b""[..], b"Secret", b"secret "] {
            // About one wrong password in 256 leaves valid padding, and then bytes that are not a key. These three
            // don't.
            assert_eq!(decrypt(der, wrong), None);
        }
    }

    #[test]
    fn bytes_that_were_cut_or_changed_are_an_answer_and_no_panic() {
        let der = PrivatePkcs8KeyDer::from_pem_slice(KEY.as_bytes()).unwrap();
        let der = der.secret_pkcs8_der();
        for at in 0..der.len() {
            assert_eq!(decrypt(&der[..at], b"secret"), None);
        }
        // The encrypted key itself follows. Each change there gives another key or none.
        let head = 92;
        for at in 0..head {
            let mut changed = der.to_vec();
            changed[at] ^= 0x10;
            let _ = decrypt(&changed, b"secret");
        }
    }
}
