//! JSON Web Signatures, Keys and Algorithms (RFC 7515, 7517, 7518): parses tokens and verifies signatures.
//!
//! Only the asymmetric algorithms that Kubernetes supports are accepted; `none` and HMAC are rejected.

use api::json::{Map, Value};
use base::Secret;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use p521::ecdsa::signature::Verifier;
use p521::ecdsa::{Signature, VerifyingKey};
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P384_SHA384_FIXED, RSA_PKCS1_2048_8192_SHA256, RSA_PKCS1_2048_8192_SHA384,
    RSA_PKCS1_2048_8192_SHA512, RSA_PSS_2048_8192_SHA256, RSA_PSS_2048_8192_SHA384, RSA_PSS_2048_8192_SHA512,
    RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey,
};

use super::unique_keys;

/// Maximum length of a token in bytes; longer ones are rejected unparsed.
pub(crate) const MAX_TOKEN_BYTES: usize = 16 * 1024;
/// Maximum number of keys of a key set; further ones are ignored.
const MAX_KEYS: usize = 256;

/// Reason why a token is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum JoseError {
    #[error("the token is longer than {MAX_TOKEN_BYTES} bytes")]
    TooLong,
    #[error("malformed token: {0}")]
    Malformed(&'static str),
    #[error("the {0} is not JSON: {1}")]
    Json(&'static str, String),
    #[error("signature algorithm {0:?} is not allowed")]
    Algorithm(String),
    #[error("critical header parameters are not supported")]
    Critical,
    #[error("found no key with id {0:?} for algorithm {1}")]
    UnknownKey(String, &'static str),
    #[error("failed to verify the signature")]
    Signature,
}

/// A signature algorithm.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Algorithm {
    Rsa(&'static str, &'static RsaParameters),
    Ec(&'static str),
}

const ES256: &str = "ES256";
const ES384: &str = "ES384";
const ES512: &str = "ES512";

impl Algorithm {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "RS256" => Self::Rsa("RS256", &RSA_PKCS1_2048_8192_SHA256),
            "RS384" => Self::Rsa("RS384", &RSA_PKCS1_2048_8192_SHA384),
            "RS512" => Self::Rsa("RS512", &RSA_PKCS1_2048_8192_SHA512),
            "PS256" => Self::Rsa("PS256", &RSA_PSS_2048_8192_SHA256),
            "PS384" => Self::Rsa("PS384", &RSA_PSS_2048_8192_SHA384),
            "PS512" => Self::Rsa("PS512", &RSA_PSS_2048_8192_SHA512),
            "ES256" => Self::Ec(ES256),
            "ES384" => Self::Ec(ES384),
            "ES512" => Self::Ec(ES512),
            _ => return None,
        })
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Rsa(name, _) | Self::Ec(name) => name,
        }
    }
}

/// Returns the canonical names of these algorithms; fails if one is not supported.
pub(crate) fn algorithms(names: &[String]) -> Result<Vec<&'static str>, String> {
    let known = |name: &String| {
        let algorithm =
            Algorithm::parse(name).ok_or_else(|| format!("oidc: unsupported signing alg: {name:?}"));
        algorithm.map(Algorithm::name)
    };
    names.iter().map(known).collect()
}

/// A parsed token. Its content is untrusted until [`Token::verify`] succeeds.
#[derive(Debug)]
pub(crate) struct Token<'t> {
    pub algorithm: Algorithm,
    /// `kid` header; empty if the token has none.
    pub key_id: String,
    signed: &'t str,
    signature: Secret<Vec<u8>>,
    payload: &'t str,
}

impl<'t> Token<'t> {
    pub(crate) fn parse(token: &'t str) -> Result<Self, JoseError> {
        let (header, payload, signed, signature) = parts(token)?;
        let header = object(header, "header")?;
        let text = |name: &str| header.get(name).and_then(Value::as_str).unwrap_or_default();
        if header.contains_key("crit") {
            return Err(JoseError::Critical);
        }
        let name = text("alg");
        let algorithm = Algorithm::parse(name).ok_or_else(|| JoseError::Algorithm(name.to_owned()))?;
        let signature = URL_SAFE_NO_PAD.decode(signature);
        let signature = signature.map_err(|_| JoseError::Malformed("the signature is not base64url"))?;
        Ok(Self { algorithm, key_id: text("kid").to_owned(), signed, signature: signature.into(), payload })
    }

    /// Verifies the signature with the matching keys and returns the claims.
    pub(crate) fn verify(&self, keys: &KeySet) -> Result<Map, JoseError> {
        let mut known = keys.0.iter().filter(|key| key.matches(&self.key_id, self.algorithm)).peekable();
        if known.peek().is_none() {
            return Err(JoseError::UnknownKey(self.key_id.clone(), self.algorithm.name()));
        }
        let signed =
            |key: &Key| key.verifies(self.algorithm, self.signed.as_bytes(), self.signature.expose());
        match known.any(signed) {
            true => object(self.payload, "payload"),
            false => Err(JoseError::Signature),
        }
    }
}

/// Returns the claims without verification. Only for finding the issuer that has to verify the token.
pub(crate) fn unverified_claims(token: &str) -> Result<Map, JoseError> {
    let (_, payload, ..) = parts(token)?;
    object(payload, "payload")
}

/// Splits a token into header, payload, the signed text (both of them) and signature.
fn parts(token: &str) -> Result<(&str, &str, &str, &str), JoseError> {
    if token.len() > MAX_TOKEN_BYTES {
        return Err(JoseError::TooLong);
    }
    let malformed = || JoseError::Malformed("expected three parts");
    let (signed, signature) = token.rsplit_once('.').ok_or_else(malformed)?;
    let (header, payload) = signed.split_once('.').ok_or_else(malformed)?;
    match payload.contains('.') {
        true => Err(malformed()),
        false => Ok((header, payload, signed, signature)),
    }
}

fn object(part: &str, what: &'static str) -> Result<Map, JoseError> {
    let bytes = URL_SAFE_NO_PAD.decode(part);
    let bytes = bytes.map_err(|_| JoseError::Malformed("a part is not base64url"))?;
    unique_keys::object(&bytes).map_err(|e| JoseError::Json(what, e.to_string()))
}

#[derive(Debug)]
enum PublicKey {
    Rsa {
        n: Vec<u8>,
        e: Vec<u8>,
    },
    /// Algorithm of the key's curve, and the public key as an uncompressed point.
    Ec(&'static str, Vec<u8>),
}

/// A public key (JWK).
#[derive(Debug)]
pub(crate) struct Key {
    id: String,
    /// `alg` parameter; empty: the key fits every algorithm of its type.
    algorithm: String,
    material: PublicKey,
}

impl Key {
    fn matches(&self, id: &str, algorithm: Algorithm) -> bool {
        let kind = match (&self.material, algorithm) {
            (PublicKey::Rsa { .. }, Algorithm::Rsa(..)) => true,
            (PublicKey::Ec(mine, _), Algorithm::Ec(wanted)) => *mine == wanted,
            _ => false,
        };
        kind && (id.is_empty() || self.id == id)
            && (self.algorithm.is_empty() || self.algorithm == algorithm.name())
    }

    fn verifies(&self, algorithm: Algorithm, signed: &[u8], signature: &[u8]) -> bool {
        match (&self.material, algorithm) {
            (PublicKey::Rsa { n, e }, Algorithm::Rsa(_, how)) => {
                RsaPublicKeyComponents { n, e }.verify(how, signed, signature).is_ok()
            }
            (PublicKey::Ec(ES256, point), _) => {
                UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point).verify(signed, signature).is_ok()
            }
            (PublicKey::Ec(ES384, point), _) => {
                UnparsedPublicKey::new(&ECDSA_P384_SHA384_FIXED, point).verify(signed, signature).is_ok()
            }
            (PublicKey::Ec(ES512, point), _) => verifies_p521(point, signed, signature),
            _ => false,
        }
    }

    /// Parses a JWK. None if it cannot verify signatures here, for example an encryption key or a symmetric key.
    fn parse(key: &Value) -> Option<Self> {
        let text = |name: &str| key[name].as_str().unwrap_or_default();
        if !matches!(text("use"), "" | "sig") {
            return None;
        }
        let number = |name: &str| URL_SAFE_NO_PAD.decode(text(name)).ok().filter(|bytes| !bytes.is_empty());
        let point = |length: usize| {
            let x = number("x")?;
            let y = number("y")?;
            (x.len() == length && y.len() == length).then(|| [&[4][..], &x, &y].concat())
        };
        let material = match (text("kty"), text("crv")) {
            ("RSA", _) => {
                // ring rejects numbers with leading zeros.
                let bare = |bytes: Vec<u8>| bytes.into_iter().skip_while(|b| *b == 0).collect();
                PublicKey::Rsa { n: bare(number("n")?), e: bare(number("e")?) }
            }
            ("EC", "P-256") => PublicKey::Ec(ES256, point(32)?),
            ("EC", "P-384") => PublicKey::Ec(ES384, point(48)?),
            ("EC", "P-521") => PublicKey::Ec(ES512, point(66)?),
            _ => return None,
        };
        Some(Self { id: text("kid").to_owned(), algorithm: text("alg").to_owned(), material })
    }
}

/// Verifies an ES512 signature with another library, because ring does not support P-521.
fn verifies_p521(point: &[u8], signed: &[u8], signature: &[u8]) -> bool {
    let key = VerifyingKey::from_sec1_bytes(point);
    key.is_ok_and(|key| Signature::from_slice(signature).is_ok_and(|s| key.verify(signed, &s).is_ok()))
}

/// Public keys of an issuer (JWK Set).
#[derive(Debug, Default)]
pub(crate) struct KeySet(Vec<Key>);

impl KeySet {
    /// Parses a JWK Set and skips unusable keys. None if it has no `keys` array.
    pub(crate) fn parse(set: &Value) -> Option<Self> {
        let keys = set["keys"].as_array()?;
        Some(Self(keys.iter().filter_map(Key::parse).take(MAX_KEYS).collect()))
    }

    pub(crate) fn has(&self, token: &Token<'_>) -> bool {
        self.0.iter().any(|key| key.matches(&token.key_id, token.algorithm))
    }
}
