//! Operations on images.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::{Runtime, prepare};
use crate::error::{ImageError, PullError};
use crate::image::{self, ImageInfo, NeededImages, Pulling, Removal, UnfinishedPulls};
use crate::spec::RegistryAuth;
use crate::status::{ContainerStatus, FsUsage};
use crate::tree::tree_usage;

impl Runtime {
    /// Starts to pull an image from its registry or a mirror. The credentials in `auth` are tried in order;
    /// if there are none, the pull is anonymous. Concurrent pulls of the same image with the same credentials
    /// share one download.
    pub fn begin_pull(&self, image: &str, auth: &[RegistryAuth]) -> Result<Pulling, PullError> {
        self.begin_pull_for(image::Requester::Pod, image, auth)
    }

    /// Like [`Runtime::begin_pull`], with the registry settings for this requester.
    pub fn begin_pull_for(
        &self,
        requester: image::Requester,
        image: &str,
        auth: &[RegistryAuth],
    ) -> Result<Pulling, PullError> {
        let root = self.cfg.root.clone();
        self.puller.begin(image, auth, requester, move || prepare::layers_in_use(&root))
    }

    /// Makes each later pull take its mirrors, credentials and certificates from `source`.
    pub fn follow_registries(&self, source: crate::image::RegistrySource) {
        self.puller.follow(source);
    }

    /// Pulls an image and waits for it.
    pub async fn pull(&self, image: &str, auth: &[RegistryAuth]) -> Result<ImageInfo, PullError> {
        Ok(self.begin_pull(image, auth)?.finish().await?.image)
    }

    /// Makes the image [`image::GATEWAY_IMAGE`] from the running program, unless it is present and up to date.
    pub async fn make_gateway_image(&self) -> Result<(), ImageError> {
        let mut is_current = self.has_gateway_image.lock().await;
        if !*is_current || self.image(image::GATEWAY_IMAGE).is_none() {
            let store = self.images.clone();
            if self.loaded.is_some() {
                let record = self.root().join("images/gateway-sources");
                blocking(move || image::install_changed_program(&store, &record)).await?;
            } else {
                blocking(move || image::install_program(&store)).await?;
            }
            *is_current = true;
        }
        Ok(())
    }

    /// Returns a present image, found by name, digest or id.
    pub fn image(&self, image: &str) -> Option<ImageInfo> {
        self.images.find(image).map(|record| record.info)
    }

    /// Returns all details of an image, including its original configuration, found by name, id or prefix of
    /// an id.
    pub fn image_details(&self, image: &str) -> Result<serde_json::Value, ImageError> {
        let found = self.images.resolve(image);
        let (record, _) = found.ok_or_else(|| ImageError::NotFound(image.to_owned()))?;
        let config = self.images.blob(&record.info.id)?;
        let config: serde_json::Value =
            image::go::json(&config).map_err(|e| ImageError::Document(e.to_string()))?;
        let id = &record.info.id;
        let uses = |c: &ContainerStatus| c.image_id == *id || c.volume_images.contains(id);
        let containers = self.containers().into_iter().filter(uses);
        Ok(serde_json::json!({
            "id": id,
            "names": record.info.names,
            "digests": record.info.digests,
            "pinned": record.is_pinned(),
            "size": record.info.size,
            "layers": record.diff_ids,
            "containers": containers.map(|c| c.id).collect::<Vec<_>>(),
            "document": config,
        }))
    }

    /// Returns all present images.
    pub fn images(&self) -> Vec<ImageInfo> {
        self.images.list()
    }

    /// Returns the ids of the images that containers use, also as volumes.
    pub fn images_in_use(&self) -> BTreeSet<String> {
        self.containers().into_iter().flat_map(|c| c.volume_images.into_iter().chain([c.image_id])).collect()
    }

    /// Removes a name, or by id the whole image. An image in use is only removed if the removal is forced.
    pub async fn remove_image(&self, image: &str, removal: Removal<'_>) -> Result<(), ImageError> {
        let users = match removal {
            Removal::Forced => BTreeMap::new(),
            Removal::Unneeded(pods) => self.image_users(pods),
        };
        let store = self.images.clone();
        let root = self.cfg.root.clone();
        let image = image.to_owned();
        blocking(move || {
            store.remove(&image, |id_or_name| users.get(id_or_name).cloned())?;
            store.collect_garbage(UnfinishedPulls::KeepDownloads, || prepare::layers_in_use(&root))
        })
        .await
    }

    /// Returns a user of each image in use, keyed by the image's id and by the full names that pods use for
    /// it.
    fn image_users(&self, pods: &NeededImages) -> BTreeMap<String, String> {
        let mut users = BTreeMap::new();
        for (reference, pod) in pods {
            let ids = self.image(reference).map(|image| image.id);
            users.extend(
                ids.into_iter().chain(image::normalize(reference)).map(|key| (key, format!("pod {pod}"))),
            );
        }
        let built_in = image::BUILT_IN.iter().filter_map(|name| self.image(name));
        users.extend(built_in.map(|image| (image.id, "the runtime (built-in image)".to_owned())));
        for container in self.containers() {
            let images = container.volume_images.into_iter().chain([container.image_id]);
            users.extend(images.map(|id| (id, format!("container {}", container.id))));
        }
        users
    }

    /// Returns whether an image was imported, so that garbage collection must keep it.
    pub fn is_pinned(&self, image: &str) -> bool {
        self.images.find(image).is_some_and(|record| record.is_pinned())
    }

    /// Imports the archives of a directory, which need not exist, unless their images are present. Returns all failures.
    pub async fn import_directory(&self, dir: &Path) -> Vec<ImageError> {
        let store = self.images.clone();
        let dir = dir.to_path_buf();
        let record = self.root().join("images/imported-directory.json");
        blocking(move || image::import_directory(&store, &dir, &record))
            .await
            .unwrap_or_else(|error| vec![error])
    }

    /// Imports a docker-save or OCI layout archive, which may be compressed, and pins its images.
    pub async fn import_archive(&self, path: &Path) -> Result<Vec<ImageInfo>, ImageError> {
        let store = self.images.clone();
        let path = path.to_path_buf();
        blocking(move || crate::image::import_archive(&store, &path)).await
    }

    /// Returns the image that was loaded into this node's local cluster under a reference. Unpacks it if necessary.
    pub async fn loaded_image(&self, reference: &str) -> Result<Option<ImageInfo>, ImageError> {
        let Some(loaded) = self.loaded.clone() else { return Ok(None) };
        let store = self.images.clone();
        let reference = reference.to_owned();
        blocking(move || loaded.provide(&store, &reference)).await
    }

    /// Lists the images that were loaded into this node's local cluster, whether they are unpacked or not.
    pub async fn loaded_images(&self) -> Result<Vec<image::LoadedImage>, ImageError> {
        let Some(loaded) = self.loaded.clone() else { return Ok(Vec::new()) };
        blocking(move || loaded.list()).await
    }

    /// Returns whether this node takes loaded images, and the image has no name, as after a newer one was loaded.
    pub fn is_replaced_image(&self, id: &str) -> bool {
        self.loaded.is_some() && self.image(id).is_some_and(|image| image.names.is_empty())
    }

    /// Returns the disk usage of images and layers.
    pub async fn image_fs_usage(&self) -> Result<FsUsage, ImageError> {
        let dir = self.cfg.root.join("images");
        blocking(move || Ok(tree_usage(&dir))).await
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ImageError> + Send + 'static,
) -> Result<T, ImageError> {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(e) => match e.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(e) => Err(ImageError::Io { path: "images".into(), source: std::io::Error::other(e) }),
        },
    }
}
