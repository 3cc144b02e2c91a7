//! X25519 keys in the text of age.

#![expect(deprecated, reason = "the crate prefers post-quantum keys, which earlier releases cannot use")]

use std::fmt;
use std::str::FromStr;

use age::secrecy::ExposeSecret;
use age::x25519::{Identity, Recipient};
use bech32::{Bech32, Hrp};

const PRIVATE_PREFIX: Hrp = Hrp::parse_unchecked("AGE-SECRET-KEY-");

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
pub struct PublicKey(Recipient);

impl PublicKey {
    pub(super) fn recipient(&self) -> &dyn age::Recipient {
        &self.0
    }
}

impl FromStr for PublicKey {
    type Err = InvalidKey;

    fn from_str(text: &str) -> Result<PublicKey, InvalidKey> {
        let text = text.trim().to_lowercase();
        match text.parse() {
            Ok(recipient) if !has_low_order(&text) => Ok(PublicKey(recipient)),
            _ => Err(InvalidKey::Public),
        }
    }
}

/// Returns whether a public key would hide nothing. `age` panics when it encrypts for such a key.
fn has_low_order(text: &str) -> bool {
    let point = bech32::decode(text).ok().and_then(|(_, bytes)| <[u8; 32]>::try_from(bytes).ok());
    point.is_some_and(|point| x25519_dalek::x25519([1; 32], point) == [0; 32])
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Private key: decrypts backups.
#[derive(Clone)]
pub struct PrivateKey(pub(super) Identity);

impl PrivateKey {
    /// Creates a random key.
    #[must_use]
    pub fn generate() -> PrivateKey {
        PrivateKey(Identity::generate())
    }

    /// Reads the keys in the text of a key file, which may have comments.
    ///
    /// # Errors
    /// There is none.
    pub fn from_file_text(text: &str) -> Result<Vec<PrivateKey>, InvalidKey> {
        let keys = text.lines().filter_map(|line| line.trim().to_uppercase().parse().ok());
        let keys = Vec::from_iter(keys.map(PrivateKey));
        if keys.is_empty() { Err(InvalidKey::Private) } else { Ok(keys) }
    }

    /// `age` takes a key only as text.
    pub(crate) fn from_bytes(bytes: [u8; 32]) -> PrivateKey {
        let text = bech32::encode_upper::<Bech32>(PRIVATE_PREFIX, &bytes).expect("a key is short");
        PrivateKey(text.parse().expect("any 32 bytes are a key"))
    }

    /// Returns the text of the key file.
    #[must_use]
    pub fn to_file_text(&self) -> String {
        format!("# public key: {}\n{}\n", self.public(), self.0.to_string().expose_secret())
    }

    /// Returns the public key.
    #[must_use]
    pub fn public(&self) -> PublicKey {
        PublicKey(self.0.to_public())
    }
}
