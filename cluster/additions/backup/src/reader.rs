//! Reads an encrypted or unencrypted backup as a stream: the header, then the snapshot.

use std::io;

use futures::StreamExt;

use crate::contents::{self, Header, HeaderError};
use crate::encryption::{self, DecryptError, PrivateKey};
use crate::storage::Content;

/// First bytes of a snapshot without a header, as `trireme admin snapshot save FILE` writes it.
const SNAPSHOT_MAGIC: &[u8] = b"TRSNAP\0";
/// Length of the longest of the three magic numbers.
const MAGIC_BYTES: usize = encryption::MAGIC.len();

/// Reason why a backup cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The target failed.
    #[error("cannot read the backup: {0}")]
    Io(io::Error),
    /// Some other file, or a damaged one.
    #[error("not a backup or snapshot, or its beginning is damaged")]
    Format,
    /// The backup is encrypted, and there is no key.
    #[error("the backup is encrypted: set --key-file to the private key of its --backup-public-key")]
    KeyRequired,
    /// There is a key, but the file is not encrypted: it may have replaced the backup.
    #[error(
        "the file is not encrypted, although --key-file is set. If you expect that and trust the file, omit --key-file"
    )]
    NotEncrypted,
    /// The keys of the cluster are needed, and are still encrypted.
    #[error(
        "the cluster's keys in the backup are encrypted: set --key-file to the file backup.key from the data directory of any of its servers"
    )]
    Sealed,
    /// Decryption failed.
    #[error(transparent)]
    Decrypt(DecryptError),
    /// The header is damaged.
    #[error(transparent)]
    Header(#[from] HeaderError),
}

impl From<io::Error> for ReadError {
    fn from(error: io::Error) -> ReadError {
        error.downcast().map_or_else(ReadError::Io, ReadError::Decrypt)
    }
}

/// Reads one backup.
pub struct Reader {
    content: Content,
    /// Decrypted bytes that were not returned yet.
    ready: Vec<u8>,
    /// Keys of the cluster; `None` for a snapshot without them.
    pub header: Option<Header>,
}

impl Reader {
    /// Reads the beginning of a backup. Without `keys`, the cluster's keys in its header stay sealed.
    ///
    /// # Errors
    /// It is damaged, or not encrypted for one of `keys`.
    pub async fn open(content: Content, keys: &[PrivateKey]) -> Result<Reader, ReadError> {
        let mut reader = Reader { content: content.fuse().boxed(), ready: Vec::new(), header: None };
        while reader.ready.len() < MAGIC_BYTES && reader.read_more().await? {}
        let is_encrypted = reader.ready.starts_with(encryption::MAGIC.as_bytes());
        if is_encrypted {
            if keys.is_empty() {
                return Err(ReadError::KeyRequired);
            }
            let start = futures::stream::iter([Ok(std::mem::take(&mut reader.ready).into())]);
            reader.content = encryption::decrypt(start.chain(reader.content).boxed(), keys).await?;
            while reader.ready.len() < MAGIC_BYTES && reader.read_more().await? {}
        }
        reader.read_header().await?;
        if !keys.is_empty() && !is_encrypted {
            let sealed = reader.header.as_mut().filter(|header| header.sealed_keys.is_some());
            sealed.ok_or(ReadError::NotEncrypted)?.unseal(keys).await?;
        }
        Ok(reader)
    }

    async fn read_header(&mut self) -> Result<(), ReadError> {
        if self.ready.starts_with(SNAPSHOT_MAGIC) {
            return Ok(());
        }
        if !self.ready.starts_with(contents::MAGIC) {
            return Err(ReadError::Format);
        }
        loop {
            if let Some((header, length)) = Header::decode(&self.ready)? {
                self.header = Some(header);
                self.ready.drain(..length);
                return Ok(());
            }
            if !self.read_more().await? {
                return Err(HeaderError::Damaged.into());
            }
        }
    }

    /// Fails if the backup has the cluster's keys, but they are still encrypted.
    pub fn require_unsealed(&self) -> Result<(), ReadError> {
        match &self.header {
            Some(Header { sealed_keys: Some(_), .. }) => Err(ReadError::Sealed),
            _ => Ok(()),
        }
    }

    /// Appends to `ready`; returns false at the end of the file.
    async fn read_more(&mut self) -> Result<bool, ReadError> {
        let bytes = self.content.next().await.transpose()?;
        Ok(bytes.inspect(|bytes| self.ready.extend_from_slice(bytes)).is_some())
    }

    /// Returns the next bytes of the snapshot; `None` after the last ones.
    ///
    /// # Errors
    /// The backup is damaged or truncated. Bytes that were returned before are not a complete snapshot.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, ReadError> {
        while self.ready.is_empty() {
            if !self.read_more().await? && self.ready.is_empty() {
                return Ok(None);
            }
        }
        Ok(Some(std::mem::take(&mut self.ready)))
    }
}
