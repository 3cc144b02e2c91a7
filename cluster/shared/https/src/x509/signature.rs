//! Signatures of certificates and of TLS handshakes. ring verifies those that it has, RustCrypto the other ECDSA ones,
//! and `rsa` those of small RSA keys.

use p521::ecdsa::signature::hazmat::PrehashVerifier;
use ring::digest;
use ring::signature::{self as algorithms, UnparsedPublicKey, VerificationAlgorithm};
use rsa::pkcs1::DecodeRsaPublicKey;
use rustls::{CertificateError, DigitallySignedStruct, SignatureScheme};
use x509_parser::der_parser::{Oid, oid};
use x509_parser::oid_registry as oids;
use x509_parser::signature_algorithm::RsaSsaPssParams;
use x509_parser::x509::{AlgorithmIdentifier, SubjectPublicKeyInfo};

use super::{parse, refusal};
use crate::rsa::{Hash, Padding, bits};

const P256: Oid<'static> = oid!(1.2.840.10045.3.1.7);
const P384: Oid<'static> = oid!(1.3.132.0.34);
pub(crate) const P521: Oid<'static> = oid!(1.3.132.0.35);
/// Size of the smallest RSA key that ring accepts.
const MIN_RING_BITS: usize = 2048;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Method(Kind, Hash);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    RsaPkcs1,
    RsaPss,
    Ecdsa,
    Ed25519,
}

impl Method {
    /// Returns the padding of an RSA signature.
    pub(crate) fn padding(self) -> Option<Padding> {
        match self {
            Method(Kind::RsaPkcs1, hash) => Some(Padding::Pkcs1(hash)),
            Method(Kind::RsaPss, hash) => Some(Padding::Pss(hash)),
            _ => None,
        }
    }
}

/// Schemes of TLS handshakes, in the order of preference.
pub(crate) const SCHEMES: [(SignatureScheme, Method); 10] = [
    (SignatureScheme::ECDSA_NISTP256_SHA256, Method(Kind::Ecdsa, Hash::Sha256)),
    (SignatureScheme::ECDSA_NISTP384_SHA384, Method(Kind::Ecdsa, Hash::Sha384)),
    (SignatureScheme::ED25519, Method(Kind::Ed25519, Hash::Sha512)),
    (SignatureScheme::RSA_PSS_SHA256, Method(Kind::RsaPss, Hash::Sha256)),
    (SignatureScheme::RSA_PSS_SHA384, Method(Kind::RsaPss, Hash::Sha384)),
    (SignatureScheme::RSA_PSS_SHA512, Method(Kind::RsaPss, Hash::Sha512)),
    (SignatureScheme::RSA_PKCS1_SHA256, Method(Kind::RsaPkcs1, Hash::Sha256)),
    (SignatureScheme::RSA_PKCS1_SHA384, Method(Kind::RsaPkcs1, Hash::Sha384)),
    (SignatureScheme::RSA_PKCS1_SHA512, Method(Kind::RsaPkcs1, Hash::Sha512)),
    (SignatureScheme::ECDSA_NISTP521_SHA512, Method(Kind::Ecdsa, Hash::Sha512)),
];

/// Verifies the signature of a certificate or of a signing request. SHA-1 and MD5 are refused.
pub fn verify_signature(
    algorithm: &AlgorithmIdentifier<'_>,
    key: &SubjectPublicKeyInfo<'_>,
    message: &[u8],
    signature: &[u8],
) -> Result<(), CertificateError> {
    let method = method(algorithm)
        .ok_or_else(|| refusal("insecure or unknown signature algorithm: sign with SHA-256"))?;
    verify(method, key, message, signature)
}

/// Verifies that the peer of a TLS handshake has the key of its certificate.
pub(crate) fn verify_handshake(
    certificate: &[u8],
    message: &[u8],
    signed: &DigitallySignedStruct,
    is_tls13: bool,
) -> Result<(), CertificateError> {
    let certificate = parse(certificate)?;
    let key = certificate.public_key();
    let found = SCHEMES.iter().find(|(scheme, _)| *scheme == signed.scheme);
    let method = found.ok_or(CertificateError::BadSignature)?.1;
    // RFC 8446, 4.4.3.
    let is_allowed = match method {
        _ if !is_tls13 => true,
        Method(Kind::RsaPkcs1, _) => false,
        Method(Kind::Ecdsa, Hash::Sha256) => curve(key) == Some(P256),
        Method(Kind::Ecdsa, Hash::Sha384) => curve(key) == Some(P384),
        Method(Kind::Ecdsa, Hash::Sha512) => curve(key) == Some(P521),
        _ => true,
    };
    if is_allowed {
        verify(method, key, message, signed.signature())
    } else {
        Err(CertificateError::BadSignature)
    }
}

fn method(algorithm: &AlgorithmIdentifier<'_>) -> Option<Method> {
    let known = [
        (oids::OID_PKCS1_SHA256WITHRSA, Method(Kind::RsaPkcs1, Hash::Sha256)),
        (oids::OID_PKCS1_SHA384WITHRSA, Method(Kind::RsaPkcs1, Hash::Sha384)),
        (oids::OID_PKCS1_SHA512WITHRSA, Method(Kind::RsaPkcs1, Hash::Sha512)),
        (oids::OID_SIG_ECDSA_WITH_SHA256, Method(Kind::Ecdsa, Hash::Sha256)),
        (oids::OID_SIG_ECDSA_WITH_SHA384, Method(Kind::Ecdsa, Hash::Sha384)),
        (oids::OID_SIG_ECDSA_WITH_SHA512, Method(Kind::Ecdsa, Hash::Sha512)),
        (oids::OID_SIG_ED25519, Method(Kind::Ed25519, Hash::Sha512)),
    ];
    if algorithm.algorithm != oids::OID_PKCS1_RSASSAPSS {
        return known.into_iter().find(|(oid, _)| *oid == algorithm.algorithm).map(|(_, method)| method);
    }
    let parameters = RsaSsaPssParams::try_from(algorithm.parameters.as_ref()?).ok()?;
    let hashes = [
        (oids::OID_NIST_HASH_SHA256, Hash::Sha256),
        (oids::OID_NIST_HASH_SHA384, Hash::Sha384),
        (oids::OID_NIST_HASH_SHA512, Hash::Sha512),
    ];
    let (_, hash) = hashes.into_iter().find(|(oid, _)| oid == parameters.hash_algorithm_oid())?;
    Some(Method(Kind::RsaPss, hash))
}

fn curve(key: &SubjectPublicKeyInfo<'_>) -> Option<Oid<'static>> {
    let is_ec = key.algorithm.algorithm == oids::OID_KEY_TYPE_EC_PUBLIC_KEY;
    key.algorithm.parameters.as_ref().filter(|_| is_ec)?.as_oid().ok().map(|oid| oid.to_owned())
}

fn verify(
    Method(kind, hash): Method,
    key: &SubjectPublicKeyInfo<'_>,
    message: &[u8],
    signature: &[u8],
) -> Result<(), CertificateError> {
    let bytes: &[u8] = &key.subject_public_key.data;
    let with_ring = |algorithm: &'static dyn VerificationAlgorithm| {
        UnparsedPublicKey::new(algorithm, bytes).verify(message, signature).is_ok()
    };
    macro_rules! with_curve {
        ($curve:ident) => {{
            let hash = hash.algorithm();
            let key = $curve::ecdsa::VerifyingKey::from_sec1_bytes(bytes).ok();
            let both = key.zip($curve::ecdsa::Signature::from_der(signature).ok());
            both.is_some_and(|(key, signature)| {
                key.verify_prehash(&padded(digest::digest(hash, message)), &signature).is_ok()
            })
        }};
    }
    let is_rsa = key.algorithm.algorithm == oids::OID_PKCS1_RSAENCRYPTION;
    if is_rsa && let Some(padding) = Method(kind, hash).padding() {
        let key = rsa::PublicKey::from_pkcs1_der(bytes)
            .map_err(|_| refusal("the RSA key is not supported: use one of 1,024 to 8,192 bits"))?;
        if bits(&key) < MIN_RING_BITS {
            return padding.verify(&key, message, signature).map_err(|_| CertificateError::BadSignature);
        }
    }
    let is_valid = match (kind, hash, curve(key)) {
        (Kind::RsaPkcs1, Hash::Sha256, _) => is_rsa && with_ring(&algorithms::RSA_PKCS1_2048_8192_SHA256),
        (Kind::RsaPkcs1, Hash::Sha384, _) => is_rsa && with_ring(&algorithms::RSA_PKCS1_2048_8192_SHA384),
        (Kind::RsaPkcs1, Hash::Sha512, _) => is_rsa && with_ring(&algorithms::RSA_PKCS1_2048_8192_SHA512),
        (Kind::RsaPss, Hash::Sha256, _) => is_rsa && with_ring(&algorithms::RSA_PSS_2048_8192_SHA256),
        (Kind::RsaPss, Hash::Sha384, _) => is_rsa && with_ring(&algorithms::RSA_PSS_2048_8192_SHA384),
        (Kind::RsaPss, Hash::Sha512, _) => is_rsa && with_ring(&algorithms::RSA_PSS_2048_8192_SHA512),
        (Kind::Ed25519, ..) => {
            key.algorithm.algorithm == oids::OID_SIG_ED25519 && with_ring(&algorithms::ED25519)
        }
        (Kind::Ecdsa, _, Some(curve)) if curve == P256 => match hash {
            Hash::Sha256 => with_ring(&algorithms::ECDSA_P256_SHA256_ASN1),
            Hash::Sha384 => with_ring(&algorithms::ECDSA_P256_SHA384_ASN1),
            Hash::Sha512 => with_curve!(p256),
        },
        (Kind::Ecdsa, _, Some(curve)) if curve == P384 => match hash {
            Hash::Sha256 => with_ring(&algorithms::ECDSA_P384_SHA256_ASN1),
            Hash::Sha384 => with_ring(&algorithms::ECDSA_P384_SHA384_ASN1),
            Hash::Sha512 => with_curve!(p384),
        },
        (Kind::Ecdsa, _, curve) => curve == Some(P521) && with_curve!(p521),
    };
    is_valid.then_some(()).ok_or(CertificateError::BadSignature)
}

/// Pads a digest to the length of SHA-512, which keeps its value: RustCrypto refuses one below half the size of the curve.
fn padded(digest: digest::Digest) -> Vec<u8> {
    [&[0; digest::SHA512_OUTPUT_LEN][digest.as_ref().len()..], digest.as_ref()].concat()
}
