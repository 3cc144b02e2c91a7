//! Downloads and unpacks the layers of an image.

use std::path::Path;
use std::sync::Arc;

use futures::future::{BoxFuture, FutureExt};
use futures::stream::{self, StreamExt, TryStreamExt};
use tokio_util::sync::CancellationToken;

use super::{Attempt, PullProgress};
use crate::error::{ImageError, PullError};
use crate::image::cache::Slot;
use crate::image::document::Descriptor;
use crate::image::download::{Download, DownloadError};

/// Maximum number of layers of one image that are downloaded in parallel.
const CONCURRENT_LAYERS: usize = 4;
/// Maximum size of a compressed layer, in bytes.
const MAX_LAYER: u64 = 32 << 30;

impl Attempt<'_> {
    /// Downloads and unpacks missing layers. The first failure cancels the other downloads; all have ended
    /// when this returns.
    pub(super) async fn fetch_layers(
        &self,
        diff_ids: &[String],
        layers: &[Descriptor],
    ) -> Result<(), PullError> {
        self.progress.send_replace(PullProgress {
            layers: layers.len(),
            bytes: layers.iter().map(|layer| layer.size).sum(),
            ..PullProgress::default()
        });
        let failed = CancellationToken::new();
        let mut fetches: Vec<BoxFuture<'_, Result<(), PullError>>> = Vec::new();
        for (diff_id, layer) in diff_ids.iter().zip(layers) {
            fetches.push(self.fetch_layer(diff_id, layer, &failed).boxed());
        }
        let outcomes: Vec<_> = stream::iter(fetches)
            .buffer_unordered(CONCURRENT_LAYERS)
            .inspect_err(|_| failed.cancel())
            .collect()
            .await;
        outcomes.into_iter().collect()
    }

    /// Downloads and unpacks a layer. Returns `Ok` without doing so if another layer has failed.
    async fn fetch_layer(
        &self,
        diff_id: &str,
        layer: &Descriptor,
        failed: &CancellationToken,
    ) -> Result<(), PullError> {
        if layer.size > MAX_LAYER {
            return Err(self.image_error(ImageError::TooLarge { what: "layer", limit: MAX_LAYER }));
        }
        self.inner.store.check_disk_space(layer.size).map_err(|e| self.image_error(e))?;
        let layer_lock = self.inner.layer_locks.lock().entry(layer.digest.clone()).or_default().clone();
        let Some(guard) = failed.run_until_cancelled(layer_lock.lock()).await else { return Ok(()) };
        let mut done = if self.inner.store.has_layer(diff_id) {
            self.progress.send_modify(|p| p.bytes_done += layer.size);
            Ok(())
        } else {
            self.download_and_unpack(diff_id, layer, failed).await
        };
        if matches!(done, Err((_, true))) {
            // The data of an earlier attempt may be damaged, for example by a crash of the machine: download
            // everything again.
            done = self.download_and_unpack(diff_id, layer, failed).await;
        }
        drop(guard);
        self.inner.layer_locks.lock().retain(|_, lock| Arc::strong_count(lock) > 1);
        done.map_err(|(error, _)| error)?;
        self.progress.send_modify(|p| p.layers_done += 1);
        Ok(())
    }

    /// Unpacks a layer from the cache, or while it is downloaded. An error is returned with whether the download had
    /// resumed an earlier one.
    async fn download_and_unpack(
        &self,
        diff_id: &str,
        layer: &Descriptor,
        failed: &CancellationToken,
    ) -> Result<(), (PullError, bool)> {
        let Some(slot) = failed.run_until_cancelled(self.cache_slot(layer)).await else { return Ok(()) };
        if self.unpack_cached(diff_id, layer, slot.as_ref()).await {
            return Ok(());
        }
        let download = self.open_download(layer).await.map_err(|e| (e, false))?;
        let resumed_at = download.length();
        let reader =
            download.reader().map_err(|e| (self.download_error(layer, DownloadError::File(e)), false))?;
        self.progress.send_modify(|p| p.bytes_done += resumed_at);
        let store = self.inner.store.clone();
        let diff_id = diff_id.to_owned();
        let unpacking = self.blocking(move || store.unpack_layer(&diff_id, || Ok(Box::new(reader))));
        let receiving = failed.run_until_cancelled(self.receive(download, layer, slot));
        let (unpacked, received) = tokio::join!(unpacking, receiving);
        let error = match (received, unpacked) {
            (None, _) => return Ok(()),
            (Some(Ok(()) | Err(DownloadError::ReaderClosed)), Ok(())) => {
                self.remove_partial_file(layer);
                return Ok(());
            }
            // The reader failed first, so that its error is the cause.
            (Some(Ok(()) | Err(DownloadError::ReaderClosed)), Err(error)) => error,
            (Some(Err(error)), _) => {
                let can_resume = matches!(error, DownloadError::Registry(_));
                let error = self.download_error(layer, error);
                if can_resume {
                    return Err((error, false));
                }
                error
            }
        };
        self.remove_partial_file(layer);
        self.progress.send_modify(|p| p.bytes_done = p.bytes_done.saturating_sub(resumed_at));
        Err((error, resumed_at > 0))
    }

    async fn cache_slot(&self, layer: &Descriptor) -> Option<Slot> {
        Some(self.inner.cache.as_ref()?.slot(&layer.digest).await)
    }

    /// Returns whether the layer was unpacked from the cache. Unpacking verifies its content.
    async fn unpack_cached(&self, diff_id: &str, layer: &Descriptor, slot: Option<&Slot>) -> bool {
        let Some(file) = slot.and_then(Slot::open) else { return false };
        let store = self.inner.store.clone();
        let diff_id = diff_id.to_owned();
        let unpacked = self.blocking(move || store.unpack_layer(&diff_id, || Ok(Box::new(file)))).await;
        match &unpacked {
            Ok(()) => self.progress.send_modify(|p| p.bytes_done += layer.size),
            Err(error) => tracing::warn!(%error, "cached layer not usable: downloading it"),
        }
        unpacked.is_ok()
    }

    /// Opens the file into which a blob is downloaded.
    async fn open_download(&self, blob: &Descriptor) -> Result<Download, PullError> {
        let path = self.inner.store.partial_path(&blob.digest);
        let digest = blob.digest.clone();
        let size = blob.size;
        let io_error = move |source| ImageError::Io { path, source };
        let path = self.inner.store.partial_path(&blob.digest);
        self.blocking(move || Download::open(&path, &digest, size).map_err(io_error)).await
    }

    /// Completes a download, and adds it to the cache.
    async fn receive(
        &self,
        download: Download,
        blob: &Descriptor,
        slot: Option<Slot>,
    ) -> Result<(), DownloadError> {
        let request = |from| self.repository.blob(blob, from);
        let progress = |count: u64| {
            self.progress.send_modify(|p| p.bytes_done += count);
            slot.iter().for_each(Slot::report_progress);
        };
        download.finish(request, progress).await?;
        if let Some(slot) = slot {
            let file = self.inner.store.partial_path(&blob.digest);
            let link = move |to: &Path| {
                std::fs::hard_link(&file, to).or_else(|_| std::fs::copy(&file, to).map(drop))
            };
            slot.fill(blob.size, link).await;
        }
        Ok(())
    }

    fn download_error(&self, blob: &Descriptor, error: DownloadError) -> PullError {
        match error {
            DownloadError::Registry(error) => self.registry_error(error),
            DownloadError::BadDigest(got) => {
                self.image_error(ImageError::BadDigest { expected: blob.digest.clone(), got })
            }
            DownloadError::TooLarge => {
                self.image_error(ImageError::TooLarge { what: "blob", limit: blob.size })
            }
            DownloadError::File(source) => {
                self.image_error(ImageError::Io { path: self.inner.store.partial_path(&blob.digest), source })
            }
            DownloadError::ReaderClosed => {
                self.image_error(ImageError::Document("unpacking was aborted".into()))
            }
        }
    }

    /// Removes the downloaded file of a blob that is stored or unusable.
    fn remove_partial_file(&self, blob: &Descriptor) {
        let path = self.inner.store.partial_path(&blob.digest);
        if let Err(e) = std::fs::remove_file(&path) {
            tracing::warn!(path = %path.display(), error = %e, "cannot remove a downloaded file");
        }
    }
}
