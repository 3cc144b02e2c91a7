//! Finds the images of an archive: one of `docker save`, an OCI image layout, or both in one.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use super::document::{Config, Descriptor, MAX_NESTING, Manifest, architecture, can_run, for_this_machine};
use super::extracted::{ExtractedArchive, NOT_AN_IMAGE};
use super::name::ImageName;
use super::store::Store;
use super::{ImageInfo, go};
use crate::error::ImageError;

/// Annotations that contain the name of an image.
const NAME_ANNOTATIONS: [&str; 2] = ["io.containerd.image.name", "org.opencontainers.image.ref.name"];

/// An entry of docker's `manifest.json`.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct DockerImage {
    config: String,
    repo_tags: Vec<String>,
    layers: Vec<String>,
}

/// Imports all images of an archive with their names, and pins them.
pub fn import(store: &Store, path: &Path) -> Result<Vec<ImageInfo>, ImageError> {
    let temporary_path = || store.temporary_path();
    let extracted = ExtractedArchive::read(&temporary_path, path)?;
    let add = |image: &ArchivedImage| {
        let info = image.add_to(store)?;
        store.pin(&info.id, &image.names).map(|()| info)
    };
    images(&extracted)?.iter().map(add).collect()
}

/// An image whose layers are files.
pub struct ArchivedImage {
    pub config: Vec<u8>,
    pub manifest: Option<Vec<u8>>,
    /// Digest of the uncompressed content and file of each layer, lowest first.
    pub layers: Vec<(String, PathBuf)>,
    pub names: Vec<ImageName>,
    /// Full names with the digest of the manifest.
    pub digests: Vec<String>,
    /// Total size of the files and the configuration, in bytes.
    pub size: u64,
}

impl ArchivedImage {
    /// Unpacks the missing layers, and adds the image.
    pub fn add_to(&self, store: &Store) -> Result<ImageInfo, ImageError> {
        let _claim = store.claim(self.layers.iter().map(|(diff_id, _)| diff_id));
        for (diff_id, path) in &self.layers {
            store.unpack_layer(diff_id, || Ok(Box::new(File::open(path)?)))?;
        }
        store.add_image(
            &self.config,
            self.manifest.as_deref(),
            &self.names,
            &self.digests,
            self.size,
            super::store::SyncTime::Now,
        )
    }

    fn new(config: Vec<u8>, diff_ids: Vec<String>, files: &[(&Path, u64)]) -> ArchivedImage {
        ArchivedImage {
            size: files.iter().map(|(_, size)| size).sum::<u64>() + config.len() as u64,
            layers: diff_ids.into_iter().zip(files.iter().map(|(path, _)| path.to_path_buf())).collect(),
            config,
            manifest: None,
            names: Vec::new(),
            digests: Vec::new(),
        }
    }

    /// Adds a name, and its repository with each of these digests. A name with a tag and a digest stands for both.
    fn add_name(&mut self, name: &ImageName, digests: &[String]) {
        if name.tag.is_some() {
            self.names.push(ImageName { digest: None, ..name.clone() });
        }
        self.names.extend(name.digest.is_some().then(|| name.clone()));
        self.digests.extend(name.digest.iter().chain(digests).map(|digest| name.with_digest(digest)));
    }
}

/// Returns the images of an archive, of which there is at least one. If two have the same name, the later one gets it.
///
/// Docker writes both lists. Only the index has the digests, and only `manifest.json` may have the names or an image for
/// another platform.
pub fn images(archive: &ExtractedArchive<'_>) -> Result<Vec<ArchivedImage>, ImageError> {
    let read = |name: &str, images: fn(&ExtractedArchive<'_>) -> _| {
        archive.file(name).is_ok().then(|| images(archive))
    };
    let mut images = match (read("index.json", oci_images), read("manifest.json", docker_images)) {
        (None, None) => return Err(archive.damaged(NOT_AN_IMAGE)),
        (Some(Ok(oci)), Some(Ok(docker))) => [further(docker, &oci), oci].into_iter().flatten().collect(),
        (Some(Ok(images)), Some(Err(error))) | (Some(Err(error)), Some(Ok(images))) if !images.is_empty() => {
            tracing::warn!(%error, "archive has two lists of images, of which one is not usable");
            images
        }
        (_, Some(Err(error))) => return Err(error),
        (Some(images), _) | (None, Some(images)) => images?,
    };
    images.dedup_by(|later, earlier| {
        let is_same = later.config == earlier.config;
        if is_same {
            earlier.names.append(&mut later.names);
            earlier.digests.append(&mut later.digests);
        }
        is_same
    });
    match images.is_empty() {
        true => Err(archive.damaged(format!("it contains no image for linux/{}", architecture()))),
        false => Ok(images),
    }
}

/// Returns the images that have a name which the `known` ones lack, with only those names.
fn further(mut images: Vec<ArchivedImage>, known: &[ArchivedImage]) -> Vec<ArchivedImage> {
    for image in &mut images {
        image.names.retain(|name| !known.iter().any(|other| other.names.contains(name)));
    }
    images.retain(|image| known.is_empty() || !image.names.is_empty());
    images
}

fn docker_images(archive: &ExtractedArchive<'_>) -> Result<Vec<ArchivedImage>, ImageError> {
    let list: Vec<DockerImage> = go::json(&archive.bytes("manifest.json")?)
        .map_err(|e| archive.damaged(format!("manifest.json: {e}")))?;
    let mut images = Vec::new();
    for entry in list {
        let bytes = archive.bytes(&entry.config)?;
        let config = Config::parse(&bytes)?;
        if config.rootfs.diff_ids.len() != entry.layers.len() {
            return Err(archive.damaged("configuration and manifest have different numbers of layers"));
        }
        let files = entry.layers.iter().map(|layer| archive.file(layer).map(|(path, _, size)| (path, size)));
        let mut image =
            ArchivedImage::new(bytes, config.rootfs.diff_ids, &files.collect::<Result<Vec<_>, _>>()?);
        for name in &entry.repo_tags {
            image.add_name(&ImageName::parse(name)?, &[]);
        }
        images.push((can_run(&config.architecture), image));
    }
    // Builds for several platforms may have the same name.
    images.sort_by_key(|(fits, _)| *fits);
    Ok(images.into_iter().map(|(_, image)| image).collect())
}

/// Returns an image for each name of the index, and for each entry without a name.
fn oci_images(archive: &ExtractedArchive<'_>) -> Result<Vec<ArchivedImage>, ImageError> {
    let entries = Manifest::parse(&archive.bytes("index.json")?)?.manifests.unwrap_or_default();
    let fits = |entry: &Descriptor| for_this_machine(std::slice::from_ref(entry)).is_ok();
    let has_fitting = entries.iter().any(fits);
    let mut by_name: BTreeMap<String, Vec<Descriptor>> = BTreeMap::new();
    for entry in entries {
        match name_of(&entry) {
            Some(name) => by_name.entry(name.to_string()).or_default().insert(0, entry),
            None if fits(&entry) || !has_fitting => drop(by_name.insert(entry.digest.clone(), vec![entry])),
            None => {}
        }
    }
    let mut images = Vec::new();
    for candidates in by_name.values() {
        // An image for only another platform may run in an emulator.
        images.extend(oci_image(archive, for_this_machine(candidates).unwrap_or(&candidates[0]))?);
    }
    Ok(images)
}

fn name_of(entry: &Descriptor) -> Option<ImageName> {
    let mut values = NAME_ANNOTATIONS.iter().filter_map(|key| Some((*key, entry.annotations.get(*key)?)));
    // The second annotation may contain only a tag, without the repository, or any other text.
    values.find_map(|(key, value)| {
        ImageName::parse(value).ok().filter(|_| key == NAME_ANNOTATIONS[0] || value.contains(['/', ':']))
    })
}

/// Returns the image of an entry of the index; `None` if it is an index without this platform, or a signature or the like.
/// The image can be found by the digest of its manifest, and by that of each index above it.
fn oci_image(
    archive: &ExtractedArchive<'_>,
    entry: &Descriptor,
) -> Result<Option<ArchivedImage>, ImageError> {
    let mut digests = vec![entry.digest.clone()];
    let mut bytes = archive.document(&entry.digest)?;
    let mut manifest = Manifest::parse(&bytes)?;
    while let Some(mut entries) = manifest.manifests {
        if digests.len() > MAX_NESTING {
            return Err(archive.damaged("indexes are nested too deeply"));
        }
        // An index also lists the platforms that were not saved.
        entries.retain(|entry| archive.blob(&entry.digest).is_ok());
        let skip =
            |error: &ImageError| tracing::warn!(index = entry.digest, %error, "image of an archive skipped");
        let Ok(inner) = for_this_machine(&entries).inspect_err(skip) else { return Ok(None) };
        digests.push(inner.digest.clone());
        bytes = archive.document(&inner.digest)?;
        manifest = Manifest::parse(&bytes)?;
    }
    let is_artifact = !manifest.layers.is_empty() && !manifest.layers.iter().any(Descriptor::is_layer);
    let Some(config) = manifest.config.as_ref().filter(|_| !is_artifact) else { return Ok(None) };
    let config_bytes = archive.document(&config.digest)?;
    let config = Config::parse(&config_bytes)?;
    let layers = manifest.layers_of(&config)?;
    let files = layers.iter().map(|layer| archive.blob(&layer.digest)).collect::<Result<Vec<_>, _>>()?;
    let mut image = ArchivedImage::new(config_bytes, config.rootfs.diff_ids, &files);
    image.manifest = Some(bytes);
    name_of(entry).iter().for_each(|name| image.add_name(name, &digests));
    Ok(Some(image))
}
