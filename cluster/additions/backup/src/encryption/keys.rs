//! X25519 keys in the text of age.

use std::fmt;
use std::str::FromStr;

use bech32::primitives::decode::CheckedHrpstring;
use bech32::{Bech32, Hrp};
use x25519_dalek::StaticSecret;

const PUBLIC_PREFIX: Hrp = Hrp::parse_unchecked("age");
const PRIVATE_PREFIX: Hrp = Hrp::parse_unchecked("age-secret-key-");

/// Reason why a text is no key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidKey {
    /// Not a public key.
    #[error(
        "invalid public key: must begin with `age1`. `trireme admin snapshot create-key FILE` creates a key pair"
    )]
    Public,
    /// No private key in the text of a key file.
    #[error("no private key (AGE-SECRET-KEY-1...) in the file")]
    Private,
}

/// Public key: encrypts backups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicKey(pub(super) x25519_dalek::PublicKey);

impl FromStr for PublicKey {
    type Err = InvalidKey;

    fn from_str(text: &str) -> Result<PublicKey, InvalidKey> {
        decode(PUBLIC_PREFIX, text).map(|bytes| PublicKey(bytes.into())).ok_or(InvalidKey::Public)
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&encode(PUBLIC_PREFIX, self.0.as_bytes()))
    }
}

/// Private key: decrypts backups.
#[derive(Clone)]
pub struct PrivateKey(pub(super) StaticSecret);

impl PrivateKey {
    /// Creates a random key.
    #[must_use]
    pub fn generate() -> PrivateKey {
        PrivateKey::from_bytes(random())
    }

    /// Reads the keys in the text of a key file, which may have comments.
    ///
    /// # Errors
    /// There is none.
    pub fn from_file_text(text: &str) -> Result<Vec<PrivateKey>, InvalidKey> {
        let keys = text.lines().filter_map(|line| decode(PRIVATE_PREFIX, line));
        let keys = Vec::from_iter(keys.map(PrivateKey::from_bytes));
        if keys.is_empty() { Err(InvalidKey::Private) } else { Ok(keys) }
    }

    pub(crate) fn from_bytes(bytes: [u8; 32]) -> PrivateKey {
        PrivateKey(bytes.into())
    }

    /// Returns the text of the key file.
    #[must_use]
    pub fn to_file_text(&self) -> String {
        format!(
            "# public key: {}\n{}\n",
            self.public(),
            encode(PRIVATE_PREFIX, self.0.as_bytes()).to_uppercase()
        )
    }

    /// Returns the public key.
    #[must_use]
    pub fn public(&self) -> PublicKey {
        PublicKey((&self.0).into())
    }
}

/// Returns random bytes of the operating system.
pub(super) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    ring::rand::SecureRandom::fill(&ring::rand::SystemRandom::new(), &mut bytes).expect("getrandom works");
    bytes
}

fn encode(prefix: Hrp, key: &[u8; 32]) -> String {
    bech32::encode_lower::<Bech32>(prefix, key).expect("a key is shorter than the limit of Bech32")
}

fn decode(prefix: Hrp, text: &str) -> Option<[u8; 32]> {
    let text = text.trim().to_lowercase();
    let checked = CheckedHrpstring::new::<Bech32>(&text).ok().filter(|checked| checked.hrp() == prefix)?;
    Vec::from_iter(checked.byte_iter()).try_into().ok()
}
