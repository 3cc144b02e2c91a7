//! RSA signatures with the keys that Go accepts and ring does not: public keys below 2,048 bits, and private keys outside of
//! 2,048 to 4,096 bits or with a small exponent.

use rsa::pkcs1::DecodeRsaPrivateKey;
use rsa::sha2::{Sha256, Sha384, Sha512};
use rsa::traits::PublicKeyParts;
use rsa::{PrivateKey, PublicKey};

/// Limit of an encoded private key. One of 8,192 bits has less than 5 KiB; much larger ones would take long to validate.
const MAX_KEY_BYTES: usize = 8 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hash {
    Sha256,
    Sha384,
    Sha512,
}

/// Encoding of a digest. The salt of PSS has the length of the digest.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Padding {
    Pkcs1(Hash),
    Pss(Hash),
}

impl Hash {
    pub fn algorithm(self) -> &'static ring::digest::Algorithm {
        [&ring::digest::SHA256, &ring::digest::SHA384, &ring::digest::SHA512][self as usize]
    }
}

impl Padding {
    /// Returns whether the modulus has room for the padding (RFC 8017, 9.1.1).
    pub fn fits(self, key: &PublicKey) -> bool {
        match self {
            Padding::Pkcs1(_) => true,
            Padding::Pss(hash) => 2 * hash.algorithm().output_len() + 2 <= (bits(key) - 1).div_ceil(8),
        }
    }

    pub fn verify(self, key: &PublicKey, message: &[u8], signature: &[u8]) -> rsa::Result<()> {
        match self {
            Padding::Pkcs1(Hash::Sha256) => key.pkcs1v15_verify::<Sha256>(message, signature),
            Padding::Pkcs1(Hash::Sha384) => key.pkcs1v15_verify::<Sha384>(message, signature),
            Padding::Pkcs1(Hash::Sha512) => key.pkcs1v15_verify::<Sha512>(message, signature),
            Padding::Pss(Hash::Sha256) => key.pss_verify::<Sha256>(message, signature),
            Padding::Pss(Hash::Sha384) => key.pss_verify::<Sha384>(message, signature),
            Padding::Pss(Hash::Sha512) => key.pss_verify::<Sha512>(message, signature),
        }
    }

    pub fn sign(self, key: &PrivateKey, message: &[u8]) -> rsa::Result<Vec<u8>> {
        match self {
            Padding::Pkcs1(Hash::Sha256) => key.pkcs1v15_sign::<Sha256>(message),
            Padding::Pkcs1(Hash::Sha384) => key.pkcs1v15_sign::<Sha384>(message),
            Padding::Pkcs1(Hash::Sha512) => key.pkcs1v15_sign::<Sha512>(message),
            Padding::Pss(Hash::Sha256) => key.pss_sign::<Sha256>(message),
            Padding::Pss(Hash::Sha384) => key.pss_sign::<Sha384>(message),
            Padding::Pss(Hash::Sha512) => key.pss_sign::<Sha512>(message),
        }
    }
}

/// Returns the size of the modulus.
pub(crate) fn bits(key: &PublicKey) -> usize {
    key.n().bit_width_vartime() as usize
}

/// Reads an `RSAPrivateKey`; `None` if it is damaged, or has an unsupported size.
pub(crate) fn private_key(der: &[u8]) -> Option<PrivateKey> {
    if der.len() > MAX_KEY_BYTES {
        return None;
    }
    let key = PrivateKey::from_pkcs1_der(der).ok()?;
    (PublicKey::MIN_SIZE..=PublicKey::MAX_SIZE).contains(&bits(key.as_public_key())).then_some(key)
}

#[cfg(test)]
mod tests {
    use ring::signature::{RSA_PSS_2048_8192_SHA384, UnparsedPublicKey};
    use rsa::pkcs1::DecodeRsaPublicKey;
    use rustls_pki_types::pem::PemObject;
    use rustls_pki_types::{CertificateDer, PrivateKeyDer};

    use super::*;

    /// A certificate and its key in PKCS #1, which takes a minute to generate.
    const LARGE: &[u8] = include_bytes!("../tests/fixtures/rsa-8192.pem");

    #[test]
    fn ring_verifies_the_signature_of_a_key_with_8192_bits() {
        let identity = crate::parse_identity(LARGE, LARGE).unwrap();
        let signer = identity.key.choose_scheme(&[rustls::SignatureScheme::RSA_PSS_SHA384]).unwrap();
        let signature = signer.sign(b"message").unwrap();
        let certificate = CertificateDer::from_pem_slice(LARGE).unwrap();
        let certificate = crate::x509::parse(&certificate).unwrap();
        let public = &certificate.public_key().subject_public_key.data;
        UnparsedPublicKey::new(&RSA_PSS_2048_8192_SHA384, public).verify(b"message", &signature).unwrap();

        let key = PublicKey::from_pkcs1_der(public).unwrap();
        let padding = Padding::Pss(Hash::Sha384);
        assert!(padding.verify(&key, b"message", &signature).is_ok());
        assert!(padding.verify(&key, b"other", &signature).is_err());
        assert!(Padding::Pkcs1(Hash::Sha384).verify(&key, b"message", &signature).is_err());
    }

    #[test]
    fn a_damaged_key_is_refused() {
        let mut der = PrivateKeyDer::from_pem_slice(LARGE).unwrap().secret_der().to_vec();
        // A byte of the private exponent.
        der[1500] ^= 1;
        assert!(private_key(&der).is_none());
    }
}
