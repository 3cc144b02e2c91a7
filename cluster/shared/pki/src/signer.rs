//! Signing keys of service accounts: JSON Web Tokens (RFC 7515) that are signed with ES256 or RS256 (RFC 7518).

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rcgen::{KeyPair, PublicKeyData};
use ring::rand::SystemRandom;
use ring::rsa::PublicKeyComponents;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, RSA_PKCS1_2048_8192_SHA256,
    RSA_PKCS1_SHA256, RsaKeyPair, UnparsedPublicKey, VerificationAlgorithm,
};
use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::PemObject;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::error::PkiError;
use super::new_keys::rsa_key;
use super::x509::templates::new_key;

/// Maximum length of a token in bytes.
const MAX_TOKEN_BYTES: usize = 16 * 1024;

/// Reason why a token was not signed by this cluster.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error("not a JSON web token")]
    Malformed,
    #[error("signed by another key or algorithm")]
    ForeignKey,
    #[error("the signature does not verify")]
    BadSignature,
}

/// Signature algorithm of service account tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenAlgorithm {
    /// The only one that every verifier of OpenID Connect must accept.
    Rs256,
    /// Its keys take no time to generate.
    Es256,
}

impl TokenAlgorithm {
    /// Returns a new private key as PEM.
    pub(super) fn new_key(self) -> Result<String, PkiError> {
        match self {
            Self::Rs256 => Ok(https::pem("PRIVATE KEY", &rsa_key(2048)?)),
            Self::Es256 => Ok(new_key("service-account key")?.serialize_pem()),
        }
    }
}

/// Signing keys of service accounts: the first one signs, all are trusted.
pub struct Signers(Vec<SigningKey>);

impl Signers {
    /// Parses the keys of a PEM file.
    pub(super) fn parse(pem: &str) -> Result<Self, PkiError> {
        let what = "service-account key";
        let mut keys = Vec::new();
        for key in PrivateKeyDer::pem_slice_iter(pem.as_bytes()) {
            let key = key.map_err(|source| PkiError::Pem { what: what.to_owned(), source })?;
            let key = KeyPair::try_from(&key)
                .map_err(|source| PkiError::Certificate { what: what.to_owned(), source })?;
            keys.push(SigningKey::from_key(&key)?);
        }
        match keys.is_empty() {
            true => Err(PkiError::Authority("there is no service-account key".to_owned())),
            false => Ok(Self(keys)),
        }
    }

    pub(super) fn all(&self) -> &[SigningKey] {
        &self.0
    }

    /// Returns the algorithm of the key that signs.
    pub(super) fn algorithm(&self) -> TokenAlgorithm {
        match self.0[0].pair {
            PrivateKey::P256(_) => TokenAlgorithm::Es256,
            PrivateKey::Rsa(_) => TokenAlgorithm::Rs256,
        }
    }

    /// Signs claims as a compact JWS.
    pub fn sign(&self, claims: &Value) -> Result<String, ring::error::Unspecified> {
        self.0[0].sign(claims)
    }

    /// Verifies that one of the keys signed a token. The caller has to check the claims.
    pub fn verify(&self, token: &str) -> Result<(), TokenError> {
        let mut problem = TokenError::ForeignKey;
        for key in &self.0 {
            match key.verify(token) {
                Err(TokenError::ForeignKey) => {}
                Err(other) => {
                    problem = other;
                    break;
                }
                Ok(()) => return Ok(()),
            }
        }
        Err(problem)
    }
}

enum PrivateKey {
    P256(Box<EcdsaKeyPair>),
    Rsa(Box<RsaKeyPair>),
}

impl PrivateKey {
    fn parse(key: &KeyPair, random: &SystemRandom) -> Result<Self, PkiError> {
        let der = key.serialized_der();
        if key.is_compatible(&rcgen::PKCS_RSA_SHA256) {
            let pair = RsaKeyPair::from_pkcs8(der).map_err(PkiError::SigningKey)?;
            return Ok(PrivateKey::Rsa(Box::new(pair)));
        }
        let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, der, random);
        pair.map(|pair| PrivateKey::P256(Box::new(pair))).map_err(PkiError::SigningKey)
    }

    fn algorithm(&self) -> &'static str {
        match self {
            PrivateKey::P256(_) => "ES256",
            PrivateKey::Rsa(_) => "RS256",
        }
    }

    fn verification(&self) -> &'static dyn VerificationAlgorithm {
        match self {
            PrivateKey::P256(_) => &ECDSA_P256_SHA256_FIXED,
            PrivateKey::Rsa(_) => &RSA_PKCS1_2048_8192_SHA256,
        }
    }

    fn sign(&self, random: &SystemRandom, message: &[u8]) -> Result<Vec<u8>, ring::error::Unspecified> {
        match self {
            PrivateKey::P256(pair) => Ok(pair.sign(random, message)?.as_ref().to_vec()),
            PrivateKey::Rsa(pair) => {
                let mut signature = vec![0; pair.public().modulus_len()];
                pair.sign(&RSA_PKCS1_SHA256, random, message, &mut signature)?;
                Ok(signature)
            }
        }
    }
}

pub struct SigningKey {
    pem: String,
    pair: PrivateKey,
    /// P-256: uncompressed point (0x04, x, y). RSA: DER of the RSAPublicKey.
    public: Vec<u8>,
    key_id: String,
    random: SystemRandom,
}

impl SigningKey {
    pub(super) fn from_key(key: &KeyPair) -> Result<Self, PkiError> {
        let random = SystemRandom::new();
        let pair = PrivateKey::parse(key, &random)?;
        // The same key ID as in Kubernetes: the hash of the public key's SPKI.
        let key_id = URL_SAFE_NO_PAD.encode(Sha256::digest(key.subject_public_key_info()));
        Ok(Self { pem: key.serialize_pem(), pair, public: key.public_key_raw().to_vec(), key_id, random })
    }

    /// Signs claims as a compact JWS.
    fn sign(&self, claims: &Value) -> Result<String, ring::error::Unspecified> {
        let header = json!({"alg": self.pair.algorithm(), "kid": self.key_id});
        let encode = |v: &Value| URL_SAFE_NO_PAD.encode(v.to_string());
        let signed = format!("{}.{}", encode(&header), encode(claims));
        let signature = self.pair.sign(&self.random, signed.as_bytes())?;
        Ok(format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }

    fn verify(&self, token: &str) -> Result<(), TokenError> {
        if token.len() > MAX_TOKEN_BYTES {
            return Err(TokenError::Malformed);
        }
        let (signed, signature) = token.rsplit_once('.').ok_or(TokenError::Malformed)?;
        let (header, _) = signed.split_once('.').ok_or(TokenError::Malformed)?;
        let header = decode_json(header)?;
        if header["alg"] != self.pair.algorithm() || header["kid"] != self.key_id.as_str() {
            return Err(TokenError::ForeignKey);
        }
        let signature = URL_SAFE_NO_PAD.decode(signature).map_err(|_| TokenError::Malformed)?;
        UnparsedPublicKey::new(self.pair.verification(), &self.public)
            .verify(signed.as_bytes(), &signature)
            .map_err(|_| TokenError::BadSignature)
    }

    pub(super) fn pem(&self) -> &str {
        &self.pem
    }

    /// Key ID in the header of the tokens.
    pub(super) fn id(&self) -> &str {
        &self.key_id
    }

    pub(super) fn algorithm(&self) -> &'static str {
        self.pair.algorithm()
    }

    /// Returns the JSON Web Key (RFC 7517).
    pub(super) fn web_key(&self) -> Value {
        let mut key = match &self.pair {
            PrivateKey::P256(_) => {
                let half = |range: std::ops::Range<usize>| URL_SAFE_NO_PAD.encode(&self.public[range]);
                json!({"kty": "EC", "crv": "P-256", "x": half(1..33), "y": half(33..65)})
            }
            PrivateKey::Rsa(pair) => {
                let PublicKeyComponents { n, e } = PublicKeyComponents::<Vec<u8>>::from(pair.public());
                json!({"kty": "RSA", "n": URL_SAFE_NO_PAD.encode(n), "e": URL_SAFE_NO_PAD.encode(e)})
            }
        };
        key["use"] = "sig".into();
        key["kid"] = self.key_id.as_str().into();
        key["alg"] = self.pair.algorithm().into();
        key
    }
}

fn decode_json(part: &str) -> Result<Value, TokenError> {
    let bytes = URL_SAFE_NO_PAD.decode(part).map_err(|_| TokenError::Malformed)?;
    serde_json::from_slice(&bytes).map_err(|_| TokenError::Malformed)
}
