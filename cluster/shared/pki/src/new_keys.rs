//! New private keys, and those of pods with their stub certificate requests (RFC 2986): no subject, no attributes.

use p521::ecdsa::signature::Signer;
use p521::elliptic_curve::Generate;
use pkcs8::{EncodePrivateKey, PrivateKeyInfoRef};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use x509_cert::der::asn1::{AnyRef, BitString, OctetStringRef};
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::oid::db::{rfc5912, rfc8410};
use x509_cert::der::{self, Encode};
use x509_cert::request::{CertReq, CertReqInfo};
use x509_cert::spki::AlgorithmIdentifierRef;
use x509_cert::{AlgorithmIdentifier, SubjectPublicKeyInfo};

/// Error of key generation.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("unknown key type {0:?}")]
    UnknownType(String),
    #[error(transparent)]
    Library(#[from] rcgen::Error),
    #[error("cannot generate an RSA key: {0}")]
    Rsa(#[from] rsa::Error),
    #[error("cannot encode the key: {0}")]
    Key(#[from] pkcs8::Error),
    #[error("cannot encode the key or its request: {0}")]
    Encoding(#[from] der::Error),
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
    let private_key = match key_type {
        "RSA3072" => rsa_key(3072)?,
        "RSA4096" => rsa_key(4096)?,
        "ECDSAP256" => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.serialize_der(),
        "ECDSAP384" => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384)?.serialize_der(),
        "ECDSAP521" => return generate_p521(),
        // ring would write version 2 of PKCS #8, which many TLS libraries reject.
        "ED25519" => {
            let seed = OctetStringRef::new(&rand::random::<[u8; 32]>())?.to_der()?;
            to_pkcs8(AlgorithmIdentifierRef { oid: rfc8410::ID_ED_25519, parameters: None }, &seed)?
        }
        other => return Err(KeyError::UnknownType(other.to_owned())),
    };
    with_request(&private_key)
}

/// Returns a new RSA key as PKCS #8 in DER. Blocks for a fraction of a second with 2,048 bits, and for seconds with more.
pub(crate) fn rsa_key(bits: usize) -> Result<Vec<u8>, KeyError> {
    Ok(rsa::PrivateKey::new(&mut rand::rng(), bits)?.to_pkcs8_der()?.as_bytes().to_vec())
}

/// Wraps a key in the format of its algorithm as PKCS #8.
pub(crate) fn to_pkcs8(algorithm: AlgorithmIdentifierRef<'_>, key: &[u8]) -> der::Result<Vec<u8>> {
    PrivateKeyInfoRef::new(algorithm, OctetStringRef::new(key)?).to_der()
}

/// Returns the algorithm of keys on an elliptic curve.
pub(crate) fn on_curve(curve: &ObjectIdentifier) -> AlgorithmIdentifierRef<'_> {
    AlgorithmIdentifierRef { oid: rfc5912::ID_EC_PUBLIC_KEY, parameters: Some(AnyRef::from(curve)) }
}

fn with_request(private_key: &[u8]) -> Result<NewKey, KeyError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    let request = params.serialize_request(&KeyPair::try_from(private_key)?)?;
    Ok(NewKey { private_key: https::pem("PRIVATE KEY", private_key), request: request.der().to_vec() })
}

/// Generates a key on the curve that ring, and therefore rcgen, lacks.
fn generate_p521() -> Result<NewKey, KeyError> {
    let key = p521::ecdsa::SigningKey::generate_from_rng(&mut rand::rng());
    let point = key.verifying_key().to_sec1_point(false);
    let curve = rfc5912::SECP_521_R_1;
    let public_key = SubjectPublicKeyInfo {
        algorithm: AlgorithmIdentifier { oid: rfc5912::ID_EC_PUBLIC_KEY, parameters: Some(curve.into()) },
        subject_public_key: BitString::from_bytes(point.as_bytes())?,
    };
    let info = CertReqInfo {
        version: Default::default(),
        subject: Default::default(),
        public_key,
        attributes: Default::default(),
    };
    let signature: p521::ecdsa::Signature = key.try_sign(&info.to_der()?).map_err(KeyError::P521)?;
    let request = CertReq {
        info,
        algorithm: AlgorithmIdentifier { oid: rfc5912::ECDSA_WITH_SHA_512, parameters: None },
        signature: BitString::from_bytes(signature.to_der().as_bytes())?,
    };
    let secret = key.to_bytes();
    let ec_key =
        sec1::EcPrivateKey { private_key: &secret, parameters: None, public_key: Some(point.as_bytes()) };
    let private_key = to_pkcs8(on_curve(&curve), &ec_key.to_der()?)?;
    Ok(NewKey { private_key: https::pem("PRIVATE KEY", &private_key), request: request.to_der()? })
}

#[cfg(test)]
mod tests {
    use super::*;
    use x509_parser::prelude::{FromDer, X509CertificationRequest};

    #[test]
    fn requests_of_all_key_types_have_valid_signatures() {
        for (key, public_key_bytes) in [
            (generate("ECDSAP256").unwrap(), 65),
            (generate("ECDSAP384").unwrap(), 97),
            (generate("ECDSAP521").unwrap(), 133),
            (generate("ED25519").unwrap(), 32),
            // Smaller than those of pods, which take seconds.
            (with_request(&rsa_key(2048).unwrap()).unwrap(), 270),
        ] {
            let (rest, request) = X509CertificationRequest::from_der(&key.request).unwrap();
            let info = &request.certification_request_info;
            let signature = &request.signature_value.data;
            assert_eq!((rest.len(), info.subject_pki.subject_public_key.data.len()), (0, public_key_bytes));
            https::verify_signature(&request.signature_algorithm, &info.subject_pki, info.raw, signature)
                .unwrap();
            assert_eq!((info.subject.iter().count(), info.attributes().len()), (0, 0));
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&file, &key.private_key).unwrap();
            let mut openssl = std::process::Command::new(test_support::debian::program("openssl", "openssl"));
            let public =
                openssl.args(["pkey", "-pubout", "-outform", "DER", "-in"]).arg(file.path()).output();
            assert_eq!(public.unwrap().stdout, info.subject_pki.raw);
        }
        assert!(matches!(generate("DSA"), Err(KeyError::UnknownType(_))));
    }
}
