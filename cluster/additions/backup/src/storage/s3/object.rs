//! A new object: sent in parts, so that memory use does not depend on its size.

use object_store::{MultipartUpload, ObjectStoreExt};

use super::Bucket;
use crate::storage::StorageError;

/// Size of a part, and of the largest object that is sent with one request. With the 10,000 parts that S3 allows, a
/// backup can have 80 GB.
const PART_BYTES: usize = 8 << 20;

/// Object that is being sent. It appears in the bucket when it is finished.
pub struct NewObject<'a> {
    bucket: &'a Bucket,
    name: String,
    /// Begins with the first part.
    parts: Option<Box<dyn MultipartUpload>>,
    pending: Vec<u8>,
}

impl<'a> NewObject<'a> {
    pub(in crate::storage) fn new(bucket: &'a Bucket, name: &str) -> NewObject<'a> {
        NewObject { bucket, name: name.to_owned(), parts: None, pending: Vec::new() }
    }

    pub(in crate::storage) fn bucket(&self) -> &'a Bucket {
        self.bucket
    }

    pub(in crate::storage) async fn write(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        self.pending.extend_from_slice(bytes);
        while self.pending.len() > PART_BYTES {
            let later = self.pending.split_off(PART_BYTES);
            let part = std::mem::replace(&mut self.pending, later);
            self.send_part(part, false).await?;
        }
        Ok(())
    }

    async fn send_part(&mut self, part: Vec<u8>, is_last: bool) -> Result<(), StorageError> {
        let bucket = self.bucket;
        let name = &self.name;
        let parts = match &mut self.parts {
            Some(parts) => parts,
            none => none.insert(
                bucket
                    .store
                    .put_multipart(&bucket.path(name)?)
                    .await
                    .map_err(bucket.failed("create", name))?,
            ),
        };
        parts.put_part(part.into()).await.map_err(bucket.failed("write", name))?;
        if is_last {
            parts.complete().await.map_err(bucket.failed("complete", name))?;
        }
        Ok(())
    }

    pub(in crate::storage) async fn finish(mut self) -> Result<(), StorageError> {
        let bucket = self.bucket;
        let rest = std::mem::take(&mut self.pending);
        if self.parts.is_none() {
            let written = bucket.store.put(&bucket.path(&self.name)?, rest.into()).await;
            return written.map(drop).map_err(bucket.failed("write", &self.name));
        }
        let finished = self.send_part(rest, true).await;
        if finished.is_err() {
            self.abort().await;
        }
        finished
    }

    pub(in crate::storage) async fn abort(self) {
        if let Some(mut parts) = self.parts
            && let Err(error) = parts.abort().await
        {
            tracing::warn!(%error, "parts of an unfinished backup remain in the bucket");
        }
    }
}
