//! Join tokens. A token pins the cluster's CA and contains a bootstrap token, which is stored as a Secret of type
//! `bootstrap.kubernetes.io/token` in kube-system.
//!
//! There is no default token. Each one is created for joining, and is valid for one role. A server
//! that joins consumes its token, unless it was created for repeated use.

use std::str::FromStr;
use std::time::Duration;

use base::Secret;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rand::seq::IndexedRandom;
use serde_json::json;
use sha2::{Digest, Sha256};

use super::error::PkiError;
use super::x509::identity::certificate_der;

/// Role of a joining machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinRole {
    /// A worker, which receives a node's certificates.
    Node,
    /// A server, which also receives the cluster's keys.
    Server,
}

impl JoinRole {
    /// Returns the group of users with such a token.
    #[must_use]
    pub fn group(self) -> &'static str {
        match self {
            JoinRole::Node => "system:bootstrappers:trireme:nodes",
            JoinRole::Server => "system:bootstrappers:trireme:servers",
        }
    }
}

/// Name prefix of the Secrets of bootstrap tokens.
pub const TOKEN_SECRET_PREFIX: &str = "bootstrap-token-";
/// Annotation of a token that a joining server consumes.
pub const SINGLE_USE: &str = "trireme.io/single-use";

/// Properties of a new token.
#[derive(Clone, Debug)]
pub struct TokenOptions {
    /// Role that it permits.
    pub role: JoinRole,
    /// Lifetime, or [`TokenOptions::NO_EXPIRY`].
    pub ttl: Duration,
    /// The first server that joins with it consumes it.
    pub single_use: bool,
    /// Description for administrators.
    pub description: String,
}

impl TokenOptions {
    /// Lifetime of a token that is valid until it is deleted.
    pub const NO_EXPIRY: Duration = Duration::MAX;
}

/// Returns the SHA-256 of the DER of a PEM text's first certificate, which tokens pin.
///
/// # Errors
/// It is not a certificate.
pub fn ca_hash(pem: &str) -> Result<[u8; 32], PkiError> {
    Ok(Sha256::digest(certificate_der(pem, "CA")?).into())
}

/// Returns the SHA-256 of the public key of a PEM text's first certificate, which kubeadm pins.
///
/// # Errors
/// It is not a certificate.
pub fn ca_key_hash(pem: &str) -> Result<[u8; 32], PkiError> {
    let der = certificate_der(pem, "CA")?;
    let (_, ca) = x509_parser::parse_x509_certificate(&der)
        .map_err(|_| PkiError::Authority("it does not parse".to_owned()))?;
    Ok(Sha256::digest(ca.public_key().raw).into())
}

/// `T1<sha256 hex of the CA's DER>::<id>.<secret>`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinToken {
    /// SHA-256 of the CA certificate's DER.
    pub ca_hash: [u8; 32],
    /// Six characters of `[a-z0-9]`; public.
    pub id: String,
    /// Sixteen characters of `[a-z0-9]`.
    pub secret: Secret,
}

impl JoinToken {
    /// Generates a random token for the cluster with this CA (see [`ca_hash`]).
    #[must_use]
    pub fn generate(ca_hash: [u8; 32]) -> JoinToken {
        JoinToken { ca_hash, id: random_text(6), secret: random_text(16).into() }
    }

    /// Returns the whole token, as `--token` accepts it. The caller must not log it.
    #[must_use]
    pub fn expose(&self) -> String {
        format!("T1{}::{}", hex::encode(self.ca_hash), self.bearer())
    }

    /// Returns the credentials for the header `Authorization: Bearer`.
    #[must_use]
    pub fn bearer(&self) -> String {
        format!("{}.{}", self.id, self.secret.expose())
    }

    /// Returns the name of the Secret of the token with this ID.
    #[must_use]
    pub fn secret_name(id: &str) -> String {
        format!("{TOKEN_SECRET_PREFIX}{id}")
    }

    /// Returns the bootstrap-token Secret (as JSON, for kube-system) that makes this token valid.
    #[must_use]
    pub fn secret_object(&self, terms: &TokenOptions) -> serde_json::Value {
        let encode = |text: &str| STANDARD.encode(text);
        let ttl = jiff::SignedDuration::try_from(terms.ttl).unwrap_or(jiff::SignedDuration::MAX);
        let end = jiff::Timestamp::now().saturating_add(ttl).unwrap_or(jiff::Timestamp::MAX);
        let mut object = json!({
            "apiVersion": "v1",
            "kind": "Secret",
            "type": "bootstrap.kubernetes.io/token",
            "metadata": { "name": Self::secret_name(&self.id), "namespace": "kube-system" },
            "data": {
                "token-id": encode(&self.id),
                "token-secret": encode(self.secret.expose()),
                "usage-bootstrap-authentication": encode("true"),
                "auth-extra-groups": encode(terms.role.group()),
            },
        });
        if terms.ttl != TokenOptions::NO_EXPIRY {
            object["data"]["expiration"] = encode(&end.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()).into();
        }
        if terms.role == JoinRole::Node {
            // It also signs the ConfigMap `cluster-info`, like kubeadm's tokens.
            object["data"]["usage-bootstrap-signing"] = encode("true").into();
        }
        if !terms.description.is_empty() {
            object["data"]["description"] = encode(&terms.description).into();
        }
        if terms.single_use {
            object["metadata"]["annotations"] = json!({ SINGLE_USE: "true" });
        }
        object
    }
}

/// Returns `count` random characters of `[a-z0-9]`.
pub fn random_text(count: usize) -> String {
    const ALPHABET: &[u8] = b"abcdefghijklmnopqrstuvwxyz0123456789";
    let mut rng = rand::rng();
    (0..count).map(|_| *ALPHABET.choose(&mut rng).unwrap_or(&b'a') as char).collect()
}

/// Not a join token.
#[derive(Debug, thiserror::Error)]
#[error("not a join token: expected T1<sha256 of the CA>::<id>.<secret>")]
pub struct InvalidJoinToken;

impl FromStr for JoinToken {
    type Err = InvalidJoinToken;

    fn from_str(text: &str) -> Result<Self, InvalidJoinToken> {
        let (hash, bearer) =
            text.trim().strip_prefix("T1").and_then(|t| t.split_once("::")).ok_or(InvalidJoinToken)?;
        let (id, secret) = bearer.split_once('.').ok_or(InvalidJoinToken)?;
        let plain = |s: &str| s.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
        if id.len() != 6 || secret.len() != 16 || !plain(id) || !plain(secret) {
            return Err(InvalidJoinToken);
        }
        let mut ca_hash = [0; 32];
        hex::decode_to_slice(hash, &mut ca_hash).map_err(|_| InvalidJoinToken)?;
        Ok(JoinToken { ca_hash, id: id.to_owned(), secret: secret.into() })
    }
}
