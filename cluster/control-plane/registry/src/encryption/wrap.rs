//! Key-encryption keys held by this server, and how they wrap data-encryption keys.

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::error::Unspecified;
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::{SecureRandom, SystemRandom};
use sha2::{Digest, Sha256};

use super::envelope::DekId;

/// Secret of a data-encryption key.
pub(crate) type Secret = [u8; 32];

const PURPOSE: &[u8] = b"trireme key wrapping 1";

/// A key-encryption key.
pub(crate) struct Kek {
    /// Derived from the key itself: different keys have different IDs, and a wrong key is detected.
    pub id: String,
    key: LessSafeKey,
}

impl std::fmt::Debug for Kek {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Kek").field("id", &self.id).finish_non_exhaustive()
    }
}

impl Kek {
    /// Derives the key from a secret of any length. The caller is responsible for its entropy.
    pub(crate) fn new(secret: &[u8]) -> Result<Self, Unspecified> {
        let info = [PURPOSE];
        let prk = Salt::new(HKDF_SHA256, b"trireme").extract(secret);
        let key: UnboundKey = prk.expand(&info, &AES_256_GCM)?.into();
        Ok(Self { id: id_of(secret), key: LessSafeKey::new(key) })
    }

    /// Returns `nonce | encrypted secret`. A KEK wraps so few keys that random nonces do not collide.
    pub(crate) fn wrap(&self, dek: DekId, secret: &Secret) -> Result<Vec<u8>, Unspecified> {
        let mut nonce = [0; NONCE_LEN];
        SystemRandom::new().fill(&mut nonce)?;
        let mut sealed = secret.to_vec();
        self.key.seal_in_place_append_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::from(dek.0),
            &mut sealed,
        )?;
        Ok([&nonce[..], &sealed].concat())
    }

    pub(crate) fn unwrap(&self, dek: DekId, wrapped: &[u8]) -> Result<Secret, Unspecified> {
        let (nonce, sealed) = wrapped.split_first_chunk::<NONCE_LEN>().ok_or(Unspecified)?;
        let mut sealed = sealed.to_vec();
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let opened = self.key.open_in_place(nonce, Aad::from(dek.0), &mut sealed)?;
        Secret::try_from(&*opened).map_err(|_| Unspecified)
    }
}

/// Returns the ID of a key, which is a hash of it.
pub(crate) fn id_of(secret: &[u8]) -> String {
    let hash = Sha256::new().chain_update(b"trireme key id 1").chain_update(secret).finalize();
    hex::encode(&hash[..8])
}

/// Returns cryptographically secure random bytes.
pub(crate) fn random<const N: usize>() -> Result<[u8; N], Unspecified> {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unwrapping_requires_the_same_kek_and_dek_id() {
        let one = Kek::new(&[1; 32]).unwrap();
        let two = Kek::new(&[2; 32]).unwrap();
        let a = DekId([1; 8]);
        let b = DekId([2; 8]);
        let wrapped = one.wrap(a, &[7; 32]).unwrap();
        assert_eq!(one.unwrap(a, &wrapped).unwrap(), [7; 32]);
        assert!(one.unwrap(b, &wrapped).is_err());
        assert!(two.unwrap(a, &wrapped).is_err());
        assert!(one.unwrap(a, &wrapped[..5]).is_err());
        assert_ne!(one.id, two.id);
        assert_eq!(one.id, Kek::new(&[1; 32]).unwrap().id);
    }
}
