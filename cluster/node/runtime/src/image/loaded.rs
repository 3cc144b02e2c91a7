//! Images that were loaded into a local cluster. Commands write them, and the nodes unpack them when they need them.
//!
//! Invariants:
//! - A loaded name means the image that was loaded last, on every node, whatever that node has missed or removed.
//! - The blobs of an image are verified and on disk before the index lists it, and are removed only after it does not.
//! - Writers lock the directory exclusively. Nodes share that lock while they unpack, so an older image never takes the
//!   name of a newer one.
//!
//! Files: `index.json`; `blobs/HEX` are configurations, and layers under the digest of their uncompressed content.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use base::atomic_file::{self, Durability, FileMode};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::archive::{self, ArchivedImage};
use super::extracted::ExtractedArchive;
use super::name::{ImageName, normalize};
use super::store::{MIN_ID_PREFIX, Store, io_error, sha256_digest};
use super::{ImageInfo, layer};
use crate::error::ImageError;

/// The loaded images in a directory, which need not exist. All methods block.
#[derive(Debug)]
pub struct LoadedImages {
    dir: PathBuf,
    /// Held while this process adds an image to its store.
    unpacking: Mutex<()>,
}

/// Entry of the index: one name of an image.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LoadedImage {
    /// Full name with a tag or digest, or the ID of an image without names.
    pub name: String,
    /// Digest of the configuration.
    pub id: String,
    /// Full names with the digest of the manifest.
    digests: Vec<String>,
    diff_ids: Vec<String>,
    size: u64,
}

impl LoadedImage {
    /// Returns whether the reference in a pod means this image.
    fn has_reference(&self, text: &str) -> bool {
        text == self.id || normalize(text).is_ok_and(|name| name == self.name || self.digests.contains(&name))
    }

    /// Returns whether the text is its name, its ID, or a prefix of that.
    pub fn is_selected_by(&self, text: &str) -> bool {
        normalize(text).is_ok_and(|name| name == self.name) || is_id_prefix(text, &self.id)
    }

    fn find_in(&self, store: &Store) -> Option<ImageInfo> {
        let info = store.find(&self.name)?.info;
        (info.id == self.id && self.digests.iter().all(|name| info.digests.contains(name))).then_some(info)
    }
}

/// Returns whether the text abbreviates an image ID. Both may lack `sha256:`.
pub fn is_id_prefix(text: &str, id: &str) -> bool {
    let digits = text.trim_start_matches("sha256:");
    digits.len() >= MIN_ID_PREFIX && id.trim_start_matches("sha256:").starts_with(digits)
}

impl LoadedImages {
    /// Returns the images in `dir`.
    pub fn new(dir: PathBuf) -> LoadedImages {
        LoadedImages { dir, unpacking: Mutex::default() }
    }

    /// Reads the index.
    pub fn list(&self) -> Result<Vec<LoadedImage>, ImageError> {
        let path = self.dir.join("index.json");
        match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes)
                .map_err(|e| ImageError::DamagedIndex { path, reason: e.to_string() }),
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            Err(source) => Err(ImageError::Io { path, source }),
        }
    }

    /// Adds the images of an archive, and returns their names. `alias` is a further name for the first one.
    pub fn add(&self, archive: &Path, mut alias: Option<&str>) -> Result<Vec<String>, ImageError> {
        self.change(|index| {
            let temporary_path = || self.blob(&uuid::Uuid::new_v4().to_string());
            let extracted = ExtractedArchive::read(&temporary_path, archive)?;
            let mut added = Vec::new();
            for image in archive::images(&extracted)? {
                let id = self.keep_blobs(&image)?;
                for name in names(&image, alias.take(), &id) {
                    let mut digests = image.digests.clone();
                    digests.extend(name.contains('@').then(|| name.clone()));
                    let diff_ids = image.layers.iter().map(|(diff_id, _)| diff_id.clone()).collect();
                    index.retain(|entry| entry.name != name);
                    added.push(name.clone());
                    index.push(LoadedImage { name, id: id.clone(), digests, diff_ids, size: image.size });
                }
            }
            Ok(added)
        })
    }

    /// Removes entries. The copies of the nodes become ordinary images.
    pub fn remove(&self, is_removed: impl Fn(&LoadedImage) -> bool) -> Result<(), ImageError> {
        self.change(|index| {
            index.retain(|entry| !is_removed(entry));
            Ok(())
        })
    }

    /// Returns the image for a reference, after unpacking it if `store` lacks it; `None` if no such image is loaded.
    pub(crate) fn provide(&self, store: &Store, reference: &str) -> Result<Option<ImageInfo>, ImageError> {
        let find = || self.list().map(|index| index.into_iter().find(|entry| entry.has_reference(reference)));
        let Some(entry) = find()? else { return Ok(None) };
        if let Some(info) = entry.find_in(store) {
            return Ok(Some(info));
        }
        let _unpacking = self.unpacking.lock();
        let _lock = self.lock(File::lock_shared)?;
        let Some(entry) = find()? else { return Ok(None) };
        let path = self.blob(&entry.id);
        let config = fs::read(&path).map_err(io_error(&path))?;
        verify(&entry.id, sha256_digest(&config))?;
        let names = if entry.name == entry.id { Vec::new() } else { vec![ImageName::parse(&entry.name)?] };
        let layers = entry.diff_ids.iter().map(|diff_id| (diff_id.clone(), self.blob(diff_id))).collect();
        let image =
            ArchivedImage { config, manifest: None, layers, names, digests: entry.digests, size: entry.size };
        image.add_to(store).map(Some)
    }

    fn blob(&self, digest: &str) -> PathBuf {
        self.dir.join("blobs").join(digest.trim_start_matches("sha256:"))
    }

    fn lock(&self, lock: fn(&File) -> io::Result<()>) -> Result<File, ImageError> {
        File::open(&self.dir).and_then(|dir| lock(&dir).map(|()| dir)).map_err(io_error(&self.dir))
    }

    /// Changes the index. Then removes the files that it does not list, also those of a failed or killed command.
    fn change<T>(
        &self,
        change: impl FnOnce(&mut Vec<LoadedImage>) -> Result<T, ImageError>,
    ) -> Result<T, ImageError> {
        let blobs = self.dir.join("blobs");
        DirBuilder::new().recursive(true).mode(0o700).create(&blobs).map_err(io_error(&blobs))?;
        let _lock = self.lock(File::lock)?;
        let mut index = self.list()?;
        let result = change(&mut index).and_then(|value| {
            let bytes = serde_json::to_vec(&index).map_err(|e| ImageError::Document(e.to_string()))?;
            write(&self.dir.join("index.json"), &bytes).map(|()| value)
        });
        let listed = self.list()?.into_iter().flat_map(|entry| entry.diff_ids.into_iter().chain([entry.id]));
        let listed: BTreeSet<PathBuf> = listed.map(|digest| self.blob(&digest)).collect();
        for entry in fs::read_dir(&blobs).map_err(io_error(&blobs))? {
            let path = entry.map_err(io_error(&blobs))?.path();
            if !listed.contains(&path) {
                fs::remove_file(&path).map_err(io_error(&path))?;
            }
        }
        result
    }

    /// Stores the layers and the configuration of an extracted image, and returns its ID.
    fn keep_blobs(&self, image: &ArchivedImage) -> Result<String, ImageError> {
        for (diff_id, extracted) in &image.layers {
            let path = self.blob(diff_id);
            if content_digest(&path).is_ok_and(|digest| digest == *diff_id) {
                continue;
            }
            let unreadable =
                |e: io::Error| ImageError::Layer { digest: diff_id.clone(), reason: e.to_string() };
            verify(diff_id, content_digest(extracted).map_err(unreadable)?)?;
            File::open(extracted).and_then(|file| file.sync_all()).map_err(io_error(&path))?;
            fs::rename(extracted, &path).map_err(io_error(&path))?;
        }
        let id = sha256_digest(&image.config);
        // This also syncs the directory entries of the layers.
        write(&self.blob(&id), &image.config)?;
        Ok(id)
    }
}

/// Returns the names of an image for the index. Podman stores a build of `app` as `localhost/app`; pods may use both.
fn names(image: &ArchivedImage, alias: Option<&str>, id: &str) -> BTreeSet<String> {
    let own: Vec<String> = image.names.iter().map(ImageName::to_string).collect();
    let further = own.iter().filter_map(|name| name.strip_prefix("localhost/")).chain(alias);
    let mut names: BTreeSet<String> = further.filter_map(|name| normalize(name).ok()).collect();
    names.extend(own);
    if names.is_empty() {
        names.insert(id.to_owned());
    }
    names
}

fn write(path: &Path, bytes: &[u8]) -> Result<(), ImageError> {
    atomic_file::write(path, bytes, FileMode::Private, Durability::Durable).map_err(io_error(path))
}

fn verify(expected: &str, got: String) -> Result<(), ImageError> {
    if got == expected { Ok(()) } else { Err(ImageError::BadDigest { expected: expected.to_owned(), got }) }
}

/// Returns the digest of a layer's uncompressed content.
fn content_digest(path: &Path) -> io::Result<String> {
    stream_digest(layer::decompress(File::open(path)?)?)
}

/// Reads to the end, and returns the digest: `sha256:...`.
pub fn stream_digest(mut source: impl Read) -> io::Result<String> {
    let mut hash = ring::digest::Context::new(&ring::digest::SHA256);
    let mut chunk = vec![0; 256 << 10];
    loop {
        match source.read(&mut chunk)? {
            0 => return Ok(format!("sha256:{}", hex::encode(hash.finish()))),
            count => hash.update(&chunk[..count]),
        }
    }
}
