//! Encryption of new keys for a member that lacks them, by a member that has the keys which all members share.
//!
//! The member creates an X25519 key pair in memory and publishes the public key, with an authentication code under a
//! secret derived from the current private keys. A member that has the new keys verifies the code, performs a key
//! agreement with an ephemeral X25519 key pair of its own, mixes in the same secret, and encrypts with AES-256-GCM.
//! So only members with the current keys can request or send keys. An attacker who later finds the sealed keys in a
//! backup cannot decrypt them, not even with stolen keys that were the reason for the rotation.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::agreement::{EphemeralPrivateKey, UnparsedPublicKey, X25519, agree_ephemeral};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::hmac;
use ring::rand::SystemRandom;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::files::KeyFiles;

/// Reason why keys could not be sealed or opened.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SealError {
    #[error("the system's random numbers or the key agreement failed")]
    Crypto,
    #[error("the request for keys does not come from a server of this cluster")]
    UnknownSender,
    #[error("the sealed keys are not for this server, or were changed")]
    Damaged,
}

/// A member's request for keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRequest {
    /// X25519 public key, base64.
    pub public: String,
    /// HMAC-SHA256, base64.
    code: String,
}

/// Encrypted keys for one request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedKeys {
    /// Public key of the request: they can only be opened by its sender.
    #[serde(rename = "want")]
    pub recipient_key: String,
    /// X25519 public key of the sender, base64.
    public: String,
    /// Ciphertext, base64.
    sealed: String,
}

/// Secret shared by all members. It is derived from their current private keys and does not reveal them.
pub struct SharedSecret([u8; 32]);

impl SharedSecret {
    pub(crate) fn of(keys: &[&str]) -> SharedSecret {
        let mut hash = Sha256::new();
        hash.update("trireme: keys of all servers");
        for key in keys {
            hash.update(Sha256::digest(key.as_bytes()));
        }
        SharedSecret(hash.finalize().into())
    }

    fn hmac_key(&self) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, &self.0)
    }
}

/// Binds sealed keys to a member and a rotation.
fn label(member: u64, rotation: u64) -> Vec<u8> {
    format!("trireme: member {member}, rotation {rotation}").into_bytes()
}

/// A pending request for keys.
pub struct PendingKeyRequest {
    private: EphemeralPrivateKey,
    pub request: KeyRequest,
    member: u64,
    rotation: u64,
}

impl PendingKeyRequest {
    pub fn new(
        shared_secret: &SharedSecret,
        member: u64,
        rotation: u64,
    ) -> Result<PendingKeyRequest, SealError> {
        let private =
            EphemeralPrivateKey::generate(&X25519, &SystemRandom::new()).map_err(|_| SealError::Crypto)?;
        let public = private.compute_public_key().map_err(|_| SealError::Crypto)?;
        let message = [label(member, rotation), public.as_ref().to_vec()].concat();
        let code = hmac::sign(&shared_secret.hmac_key(), &message);
        let request =
            KeyRequest { public: STANDARD.encode(public.as_ref()), code: STANDARD.encode(code.as_ref()) };
        Ok(PendingKeyRequest { private, request, member, rotation })
    }

    pub fn is_for_rotation(&self, rotation: u64) -> bool {
        self.rotation == rotation
    }

    /// Decrypts the response to this request. Consumes the ephemeral key.
    pub fn open(self, shared_secret: &SharedSecret, sealed: &SealedKeys) -> Result<KeyFiles, SealError> {
        let theirs = STANDARD.decode(&sealed.public).map_err(|_| SealError::Damaged)?;
        let mut bytes = STANDARD.decode(&sealed.sealed).map_err(|_| SealError::Damaged)?;
        let label = label(self.member, self.rotation);
        let key = derive_key(self.private, &theirs, shared_secret, &label)?;
        let nonce = Nonce::assume_unique_for_key([0; 12]);
        let plain =
            key.open_in_place(nonce, Aad::from(&label), &mut bytes).map_err(|_| SealError::Damaged)?;
        serde_json::from_slice(plain).map_err(|_| SealError::Damaged)
    }
}

/// Encrypts keys for a member that requests them.
pub fn seal(
    files: &KeyFiles,
    shared_secret: &SharedSecret,
    request: &KeyRequest,
    member: u64,
    rotation: u64,
) -> Result<SealedKeys, SealError> {
    let label = label(member, rotation);
    let theirs = STANDARD.decode(&request.public).map_err(|_| SealError::UnknownSender)?;
    let code = STANDARD.decode(&request.code).map_err(|_| SealError::UnknownSender)?;
    let message = [label.clone(), theirs.clone()].concat();
    hmac::verify(&shared_secret.hmac_key(), &message, &code).map_err(|_| SealError::UnknownSender)?;
    let private =
        EphemeralPrivateKey::generate(&X25519, &SystemRandom::new()).map_err(|_| SealError::Crypto)?;
    let public = private.compute_public_key().map_err(|_| SealError::Crypto)?;
    let key = derive_key(private, &theirs, shared_secret, &label)?;
    let mut bytes = serde_json::to_vec(files).map_err(|_| SealError::Crypto)?;
    // The key encrypts only this message.
    let nonce = Nonce::assume_unique_for_key([0; 12]);
    key.seal_in_place_append_tag(nonce, Aad::from(&label), &mut bytes).map_err(|_| SealError::Crypto)?;
    Ok(SealedKeys {
        recipient_key: request.public.clone(),
        public: STANDARD.encode(public.as_ref()),
        sealed: STANDARD.encode(bytes),
    })
}

fn derive_key(
    private: EphemeralPrivateKey,
    theirs: &[u8],
    shared_secret: &SharedSecret,
    label: &[u8],
) -> Result<LessSafeKey, SealError> {
    let theirs = UnparsedPublicKey::new(&X25519, theirs);
    let derived = agree_ephemeral(private, &theirs, |shared| {
        let secret = Salt::new(HKDF_SHA256, &shared_secret.0).extract(shared);
        secret.expand(&[label], &AES_256_GCM).map(UnboundKey::from)
    });
    let key = derived.map_err(|_| SealError::Crypto)?.map_err(|_| SealError::Crypto)?;
    Ok(LessSafeKey::new(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files() -> KeyFiles {
        KeyFiles {
            ca_cert: "a".into(),
            ca_key: "b".into(),
            peer_ca_cert: "c".into(),
            peer_ca_key: "planted-secret".into(),
            service_account_key: "e".into(),
            front_proxy_ca_cert: String::new(),
            front_proxy_ca_key: String::new(),
        }
    }

    #[test]
    fn sealed_keys_open_only_for_the_requesting_member() {
        let shared_secret = SharedSecret::of(&["k1", "k2"]);
        let other = SharedSecret::of(&["k1", "k3"]);
        let pending = PendingKeyRequest::new(&shared_secret, 7, 1).unwrap();
        let sealed = seal(&files(), &shared_secret, &pending.request, 7, 1).unwrap();
        let stored = serde_json::to_string(&sealed).unwrap();
        assert!(!stored.contains("planted") && !stored.contains(&STANDARD.encode("planted-secret")));
        assert_eq!(pending.open(&shared_secret, &sealed).unwrap().peer_ca_key, "planted-secret");

        // Requests without the cluster's keys, for another member or for another rotation are refused.
        let outsider = PendingKeyRequest::new(&other, 7, 1).unwrap();
        assert_eq!(seal(&files(), &shared_secret, &outsider.request, 7, 1), Err(SealError::UnknownSender));
        let pending = PendingKeyRequest::new(&shared_secret, 7, 1).unwrap();
        assert_eq!(seal(&files(), &shared_secret, &pending.request, 8, 1), Err(SealError::UnknownSender));
        assert_eq!(seal(&files(), &shared_secret, &pending.request, 7, 2), Err(SealError::UnknownSender));

        // Sealed keys from a sender without the cluster's keys, for another request, or changed in transit are
        // refused.
        let again = PendingKeyRequest::new(&shared_secret, 7, 1).unwrap();
        let open =
            |pending: PendingKeyRequest, sealed: &SealedKeys| pending.open(&shared_secret, sealed).err();
        assert_eq!(open(again, &sealed), Some(SealError::Damaged));
        let mut changed = seal(&files(), &shared_secret, &pending.request, 7, 1).unwrap();
        changed.sealed = STANDARD.encode("x".repeat(64));
        assert_eq!(open(pending, &changed), Some(SealError::Damaged));
        let pending = PendingKeyRequest::new(&shared_secret, 7, 1).unwrap();
        let theirs = KeyRequest {
            code: PendingKeyRequest::new(&other, 7, 1).unwrap().request.code,
            ..pending.request.clone()
        };
        assert_eq!(seal(&files(), &shared_secret, &theirs, 7, 1), Err(SealError::UnknownSender));
    }
}
