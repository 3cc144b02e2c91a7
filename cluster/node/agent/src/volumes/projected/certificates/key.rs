//! Private keys of pods, and their stub certificate requests (RFC 2986): no subject, no attributes.

use p521::ecdsa::signature::Signer;
use pki::{RsaSize, generate_rsa_key};
use rcgen::{KeyPair, PublicKeyData, SigningKey};

use super::der;
use crate::volumes::projected::pem;

// Contents of AlgorithmIdentifiers (RFC 4055, RFC 5480, RFC 5758, RFC 8410).
const RSA_SHA256: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x0b\x05\x00";
const P521_KEY: &[u8] = b"\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x05\x2b\x81\x04\x00\x23";
const ECDSA_SHA256: &[u8] = b"\x06\x08\x2a\x86\x48\xce\x3d\x04\x03\x02";
const ECDSA_SHA384: &[u8] = b"\x06\x08\x2a\x86\x48\xce\x3d\x04\x03\x03";
const ECDSA_SHA512: &[u8] = b"\x06\x08\x2a\x86\x48\xce\x3d\x04\x03\x04";
const ED25519: &[u8] = b"\x06\x03\x2b\x65\x70";

/// Error of key generation.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("unknown key type {0:?}")]
    UnknownType(String),
    #[error(transparent)]
    Library(#[from] rcgen::Error),
    #[error("cannot sign with the P-521 key: {0}")]
    P521(p521::ecdsa::Error),
}

/// A private key, and the request that proves its possession.
pub struct NewKey {
    /// PKCS #8 in PEM.
    pub private_key: String,
    /// PKCS #10 in DER.
    pub request: Vec<u8>,
}

/// Returns whether [`generate`] takes seconds.
pub fn is_slow(key_type: &str) -> bool {
    key_type.starts_with("RSA")
}

/// Generates a key of a projection's `keyType`. Blocking.
pub fn generate(key_type: &str) -> Result<NewKey, KeyError> {
    let ecdsa = |curve| KeyPair::generate_for(curve).map(|key| key.serialize_der());
    match key_type {
        "RSA3072" => from_pkcs8(&generate_rsa_key(RsaSize::Bits3072), RSA_SHA256),
        "RSA4096" => from_pkcs8(&generate_rsa_key(RsaSize::Bits4096), RSA_SHA256),
        "ECDSAP256" => from_pkcs8(&ecdsa(&rcgen::PKCS_ECDSA_P256_SHA256)?, ECDSA_SHA256),
        "ECDSAP384" => from_pkcs8(&ecdsa(&rcgen::PKCS_ECDSA_P384_SHA384)?, ECDSA_SHA384),
        "ECDSAP521" => generate_p521(),
        // ring would write version 2 of PKCS #8, which many TLS libraries reject.
        "ED25519" => {
            let seed = der::value(der::OCTET_STRING, &rand::random::<[u8; 32]>());
            from_pkcs8(&pkcs8(ED25519, &seed), ED25519)
        }
        other => Err(KeyError::UnknownType(other.to_owned())),
    }
}

fn from_pkcs8(private_key: &[u8], signature_algorithm: &[u8]) -> Result<NewKey, KeyError> {
    let key = KeyPair::try_from(private_key)?;
    let info = request_info(&key.subject_public_key_info());
    Ok(new_key(private_key, &info, signature_algorithm, &key.sign(&info)?))
}

/// Generates a key on the curve that ring lacks.
fn generate_p521() -> Result<NewKey, KeyError> {
    let key = loop {
        let mut secret: [u8; 66] = rand::random();
        secret[0] &= 1;
        if let Ok(key) = p521::ecdsa::SigningKey::from_slice(&secret) {
            break key;
        }
    };
    let point = der::bit_string(key.verifying_key().to_sec1_point(false).as_bytes());
    let info = request_info(&der::sequence(&[&der::sequence(&[P521_KEY]), &point]));
    let signature: p521::ecdsa::Signature = key.try_sign(&info).map_err(KeyError::P521)?;
    // ECPrivateKey of RFC 5915.
    let secret = der::value(der::OCTET_STRING, &key.to_bytes());
    let private_key = der::sequence(&[&der::integer(&[1]), &secret, &der::value(0xa1, &point)]);
    Ok(new_key(&pkcs8(P521_KEY, &private_key), &info, ECDSA_SHA512, signature.to_der().as_bytes()))
}

fn pkcs8(algorithm: &[u8], key: &[u8]) -> Vec<u8> {
    der::sequence(&[&der::integer(&[0]), &der::sequence(&[algorithm]), &der::value(der::OCTET_STRING, key)])
}

fn request_info(public_key: &[u8]) -> Vec<u8> {
    der::sequence(&[&der::integer(&[0]), &der::sequence(&[]), public_key, &der::value(0xa0, &[])])
}

fn new_key(private_key: &[u8], info: &[u8], algorithm: &[u8], signature: &[u8]) -> NewKey {
    NewKey {
        private_key: pem::encode("PRIVATE KEY", private_key),
        request: der::sequence(&[info, &der::sequence(&[algorithm]), &der::bit_string(signature)]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls_pki_types::PrivatePkcs8KeyDer;
    use rustls_pki_types::pem::PemObject;
    use x509_parser::prelude::{FromDer, X509CertificationRequest};

    #[test]
    fn requests_of_all_key_types_have_valid_signatures() {
        for (key, public_key_bytes) in [
            (generate("ECDSAP256").unwrap(), 65),
            (generate("ECDSAP384").unwrap(), 97),
            (generate("ECDSAP521").unwrap(), 133),
            (generate("ED25519").unwrap(), 32),
            // Smaller than those of pods, which take seconds.
            (from_pkcs8(&generate_rsa_key(RsaSize::Bits2048), RSA_SHA256).unwrap(), 270),
        ] {
            let (rest, request) = X509CertificationRequest::from_der(&key.request).unwrap();
            let info = &request.certification_request_info;
            let signature = &request.signature_value.data;
            assert_eq!((rest.len(), info.subject_pki.subject_public_key.data.len()), (0, public_key_bytes));
            https::verify_signature(&request.signature_algorithm, &info.subject_pki, info.raw, signature)
                .unwrap();
            PrivatePkcs8KeyDer::from_pem_slice(key.private_key.as_bytes()).unwrap();
        }
        assert!(matches!(generate("DSA"), Err(KeyError::UnknownType(_))));
    }
}
