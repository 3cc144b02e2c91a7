//! Encryption of backups in the format of age (<https://age-encryption.org/v1>), for one X25519 key.
//!
//! Servers have only the public key: a stolen disk or configuration file does not decrypt earlier backups.
//! The program `age` decrypts these files, too.
#![expect(
    deprecated,
    reason = "age prefers post-quantum keys, which earlier releases and older `age` programs cannot use"
)]

use std::io::{self, ErrorKind, Write};
use std::str::FromStr;
use std::sync::mpsc;
use std::{fmt, iter};

use age::secrecy::ExposeSecret;
use age::x25519::{Identity, Recipient};
use futures::{StreamExt, TryStreamExt};
use tokio_util::compat::FuturesAsyncReadCompatExt;
use tokio_util::io::ReaderStream;

use crate::storage::Content;

/// First bytes of an encrypted file.
pub const MAGIC: &[u8] = b"age-encryption.org/v1\n";
/// Size of the format's chunks.
const CHUNK_BYTES: usize = 64 << 10;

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

/// Reason why a backup cannot be decrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecryptError {
    /// The file key is encrypted for other keys.
    #[error(
        "the backup is encrypted for another key: set --key-file to the private key of its --backup-public-key"
    )]
    WrongKey,
    /// A part was changed, or the end is missing.
    #[error("the backup is damaged or truncated: decryption failed")]
    Damaged,
}

/// Public key: encrypts backups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicKey(Recipient);

impl FromStr for PublicKey {
    type Err = InvalidKey;

    fn from_str(text: &str) -> Result<PublicKey, InvalidKey> {
        text.trim().to_lowercase().parse().map(PublicKey).map_err(|_| InvalidKey::Public)
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Private key: decrypts backups.
#[derive(Clone)]
pub struct PrivateKey(Identity);

impl PrivateKey {
    /// Creates a random key.
    #[must_use]
    pub fn generate() -> PrivateKey {
        PrivateKey(Identity::generate())
    }

    /// Reads the first key in the text of a key file, which may have comments.
    ///
    /// # Errors
    /// There is none.
    pub fn from_file_text(text: &str) -> Result<PrivateKey, InvalidKey> {
        text.lines()
            .find_map(|line| line.trim().to_uppercase().parse().ok())
            .map(PrivateKey)
            .ok_or(InvalidKey::Private)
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

/// Encrypts a stream of bytes.
pub struct Encryptor {
    writer: age::stream::StreamWriter<Output>,
    encrypted: mpsc::Receiver<Vec<u8>>,
}

struct Output(mpsc::Sender<Vec<u8>>);

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.send(bytes.to_vec()).map(|()| bytes.len()).map_err(io::Error::other)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Encryptor {
    pub fn new(key: &PublicKey) -> io::Result<Encryptor> {
        let (sender, encrypted) = mpsc::channel();
        let encryptor = age::Encryptor::with_recipients(iter::once(&key.0 as _)).map_err(io::Error::other)?;
        Ok(Encryptor { writer: encryptor.wrap_output(Output(sender))?, encrypted })
    }

    /// Encrypts more bytes, and returns the next ones of the file.
    pub fn push(&mut self, plain: &[u8]) -> io::Result<Vec<u8>> {
        self.writer.write_all(plain)?;
        Ok(Vec::from_iter(self.encrypted.try_iter()).concat())
    }

    /// Returns the last bytes of the file.
    pub fn finish(self) -> io::Result<Vec<u8>> {
        self.writer.finish()?;
        Ok(Vec::from_iter(self.encrypted.try_iter()).concat())
    }
}

/// Returns the decrypted content. Errors, also those of the stream, are the storage's, or contain a [`DecryptError`].
pub async fn decrypt(content: Content, key: &PrivateKey) -> io::Result<Content> {
    let failed = |error: age::DecryptError| match error {
        age::DecryptError::Io(error) => explain(error),
        age::DecryptError::NoMatchingKeys => io::Error::other(DecryptError::WrongKey),
        _ => io::Error::other(DecryptError::Damaged),
    };
    // Errors of the storage get the kind `Other`, which age does not use.
    let content = content.map_err(io::Error::other).into_async_read();
    let decryptor = age::Decryptor::new_async_buffered(content).await.map_err(failed)?;
    let reader = decryptor.decrypt_async(iter::once(&key.0 as _)).map_err(failed)?;
    Ok(ReaderStream::with_capacity(reader.compat(), CHUNK_BYTES).map_err(explain).boxed())
}

fn explain(error: io::Error) -> io::Error {
    if error.kind() == ErrorKind::Other { error } else { io::Error::other(DecryptError::Damaged) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Made by age-keygen.
    const KEY: &str = "# created: 2021-01-02T15:30:45+01:00\r\n# public key: age1t7rxyev2z3rw82stdlrrepyc39nvn86l5078zqkf5uasdy86jp6svpy7pa\r\nAGE-SECRET-KEY-1GQ9778VQXMMJVE8SK7J6VT8UJ4HDQAJUVSFCWCM02D8GEWQ72PVQ2Y5J33\r\n";

    async fn open(file: &[u8], key: &PrivateKey) -> Result<Vec<u8>, DecryptError> {
        let parts: Vec<_> = file.chunks(4097).map(|part| Ok(part.to_vec().into())).collect();
        let read = async {
            decrypt(futures::stream::iter(parts).boxed(), key).await?.map_ok(Vec::from).try_concat().await
        };
        read.await.map_err(|error: io::Error| error.downcast().unwrap())
    }

    #[test]
    fn keys_have_the_text_of_age() {
        let key = PrivateKey::from_file_text(KEY).unwrap();
        assert!(key.to_file_text().lines().all(|line| KEY.contains(line)));
        assert_eq!(key.public().to_string().parse(), Ok(key.public()));
        assert_eq!("age1x".parse::<PublicKey>(), Err(InvalidKey::Public));
        assert!(PrivateKey::from_file_text("# nothing\n").is_err());
    }

    #[tokio::test]
    async fn a_file_of_release_0_2_is_decrypted() {
        let file = hex::decode(concat!(
            "6167652d656e6372797074696f6e2e6f72672f76310a2d3e205832353531392061466236766475416755314c59306c58",
            "355275673266367a5355524e6b7a46504b6352545649435535476f0a656f6a557645696b536b744c596c726b72687a42",
            "4f55524264476d676c542f43476c4254435271744772550a2d2d2d205a62443375643938456c396a6c66544948596d4d",
            "4978526e65465a375556304d6d54336c352b5059634c380a63eb7a6d4c3008f81f72741d24d8a005911063d60d6d4185",
            "e3df6983ef571deecb5ae1bf2a6a648d52e824c443e9",
        )).unwrap();
        assert_eq!(open(&file, &PrivateKey::from_file_text(KEY).unwrap()).await.unwrap(), b"written by 0.2");
    }

    #[tokio::test]
    async fn changes_truncation_and_other_keys_are_detected() {
        let key = PrivateKey::generate();
        let plain = vec![5; 2 * CHUNK_BYTES + 100];
        let mut encryptor = Encryptor::new(&key.public()).unwrap();
        let file = [encryptor.push(&plain).unwrap(), encryptor.finish().unwrap()].concat();
        assert!(open(&file, &key).await == Ok(plain));
        assert_eq!(open(&file, &PrivateKey::generate()).await, Err(DecryptError::WrongKey));
        let whole_chunks = file.len() - 116;
        for length in [30, 100, 1000, whole_chunks, file.len() - 1] {
            assert_eq!(
                open(&file[..length], &key).await.err(),
                Some(DecryptError::Damaged),
                "truncated to {length}"
            );
        }
        for at in [0, 40, 100, 180, 1000, 70_000, file.len() - 1] {
            let mut changed = file.clone();
            changed[at] ^= 1;
            assert!(open(&changed, &key).await.is_err(), "changed at {at}");
        }
    }
}
