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
    /// Reads the beginning of a backup.
    ///
    /// # Errors
    /// It is damaged, or not encrypted for `key`.
    pub async fn open(content: Content, key: Option<PrivateKey>) -> Result<Reader, ReadError> {
        let mut reader = Reader { content: content.fuse().boxed(), ready: Vec::new(), header: None };
        while reader.ready.len() < MAGIC_BYTES && reader.read_more().await? {}
        let is_plain = [SNAPSHOT_MAGIC, contents::MAGIC].iter().any(|magic| reader.ready.starts_with(magic));
        if is_plain && key.is_some() {
            return Err(ReadError::NotEncrypted);
        }
        if reader.ready.starts_with(encryption::MAGIC.as_bytes()) {
            let start = futures::stream::iter([Ok(std::mem::take(&mut reader.ready).into())]);
            let key = key.ok_or(ReadError::KeyRequired)?;
            reader.content = encryption::decrypt(start.chain(reader.content).boxed(), &key).await?;
            while reader.ready.len() < MAGIC_BYTES && reader.read_more().await? {}
        }
        if reader.ready.starts_with(SNAPSHOT_MAGIC) {
            return Ok(reader);
        }
        if !reader.ready.starts_with(contents::MAGIC) {
            return Err(ReadError::Format);
        }
        loop {
            if let Some((header, length)) = Header::decode(&reader.ready)? {
                reader.header = Some(header);
                reader.ready.drain(..length);
                return Ok(reader);
            }
            if !reader.read_more().await? {
                return Err(HeaderError::Damaged.into());
            }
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
