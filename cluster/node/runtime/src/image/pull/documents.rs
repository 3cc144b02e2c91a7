//! Fetches the manifests and the configuration of an image.

use super::Attempt;
use crate::error::{ImageError, PullError};
use crate::image::document::{Descriptor, MAX_CONFIG, MAX_MANIFEST, MAX_NESTING, Manifest, for_this_machine};
use crate::image::registry::response::RegistryError;
use crate::image::store::sha256_digest;

impl Attempt<'_> {
    /// Asks the registry for the digest of the name, if that may save the download of the manifest. An answer proves that
    /// the credentials grant access. Registries that limit the number of pulls do not count this request.
    pub(super) async fn current_digest(&self) -> Result<Option<String>, PullError> {
        if self.inner.cache.is_none() && self.inner.store.find(&self.name.to_string()).is_none() {
            return Ok(None);
        }
        match self.repository.manifest_digest(self.name.reference()).await {
            Ok(digest) => {
                Ok(digest.filter(|got| self.name.digest.as_ref().is_none_or(|wanted| wanted == got)))
            }
            Err(error @ RegistryError::Unreachable(_)) => Err(self.registry_error(error)),
            // After other errors, the request for the manifest returns the reason.
            Err(_) => Ok(None),
        }
    }

    /// Returns the manifest or index of the name. `current` is the result of [`Self::current_digest`].
    pub(super) async fn top_manifest(&self, current: Option<&str>) -> Result<Vec<u8>, PullError> {
        let download = self.fetch_manifest(self.name.reference(), self.name.digest.as_deref());
        match current {
            Some(digest) => self.cached_or(digest, download).await,
            None => download.await,
        }
    }

    /// Follows indexes to the manifest for this machine's platform. Also returns whether an index lists it without a platform.
    pub(super) async fn select_manifest(
        &self,
        mut bytes: Vec<u8>,
    ) -> Result<(Vec<u8>, Manifest, bool), PullError> {
        let mut is_unlabelled = false;
        for _ in 0..=MAX_NESTING {
            let manifest = Manifest::parse(&bytes).map_err(|e| self.image_error(e))?;
            let Some(entries) = &manifest.manifests else { return Ok((bytes, manifest, is_unlabelled)) };
            let entry = for_this_machine(entries).map_err(|e| self.image_error(e))?;
            let digest = entry.digest.as_str();
            is_unlabelled = entry.platform.is_none();
            bytes = match self.inner.store.blob(digest) {
                Ok(known) => known,
                Err(_) => self.cached_or(digest, self.fetch_manifest(digest, Some(digest))).await?,
            };
        }
        Err(self.image_error(ImageError::Document("indexes are nested too deeply".into())))
    }

    pub(super) async fn config(&self, descriptor: &Descriptor) -> Result<Vec<u8>, PullError> {
        match self.inner.store.blob(&descriptor.digest) {
            Ok(bytes) => Ok(bytes),
            Err(_) => self.cached_or(&descriptor.digest, self.fetch_config(descriptor)).await,
        }
    }

    /// Takes a document from the cache, or downloads and adds it.
    async fn cached_or(
        &self,
        digest: &str,
        download: impl Future<Output = Result<Vec<u8>, PullError>>,
    ) -> Result<Vec<u8>, PullError> {
        let Some(cache) = &self.inner.cache else { return download.await };
        // The key includes the repository, because access to one says nothing about the images of another.
        let key = sha256_digest(self.repository.endpoint.url(digest).as_bytes());
        let slot = cache.slot(&key).await;
        if let Some(bytes) = slot.document(digest) {
            return Ok(bytes);
        }
        let bytes = download.await?;
        // A tag may have moved since its digest was requested.
        if sha256_digest(&bytes) == digest {
            let copy = bytes.clone();
            slot.fill(bytes.len() as u64, move |path| std::fs::write(path, copy)).await;
        }
        Ok(bytes)
    }

    async fn fetch_manifest(&self, reference: &str, digest: Option<&str>) -> Result<Vec<u8>, PullError> {
        let bytes =
            self.repository.manifest(reference, MAX_MANIFEST).await.map_err(|e| self.registry_error(e))?;
        match digest {
            Some(digest) => self.verify(digest, bytes),
            None => Ok(bytes),
        }
    }

    fn verify(&self, expected: &str, bytes: Vec<u8>) -> Result<Vec<u8>, PullError> {
        match sha256_digest(&bytes) {
            got if got == expected => Ok(bytes),
            got => Err(self.image_error(ImageError::BadDigest { expected: expected.to_owned(), got })),
        }
    }

    async fn fetch_config(&self, descriptor: &Descriptor) -> Result<Vec<u8>, PullError> {
        if descriptor.size > MAX_CONFIG {
            return Err(self.image_error(ImageError::TooLarge { what: "configuration", limit: MAX_CONFIG }));
        }
        let blob = self.repository.small_blob(&descriptor.digest, MAX_CONFIG);
        let bytes = blob.await.map_err(|e| self.registry_error(e))?;
        self.verify(&descriptor.digest, bytes)
    }
}
