//! Content-addressed image store: blobs, layers and the index of images.
//!
//! Readers use an immutable copy of the index and never wait for a disk; a change is written to disk before
//! it becomes visible. Blobs and layers that are about to be used are **claimed**, which protects them from
//! garbage collection even if they are not in the index.
//!
//! Removals need no free space. If the index cannot be written, they become visible without that, and garbage collection
//! makes them durable: an image without its configuration blob is dropped when the store is opened.
//!
//! Map: `claims` protection from garbage collection; `layers` unpacks layers; `sync` writes them to the disk; `garbage` removes unused layers
//! and blobs.

mod claims;
mod garbage;
mod layers;
mod sync;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use base::atomic_file::{self, Durability, FileMode, StagedFile};
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::document::{Config, MAX_CONFIG};
use super::name::{self, ImageName};
use super::{ImageInfo, layer};
use crate::error::ImageError;
use crate::full_disk::is_disk_full;
pub use claims::Claim;
use claims::Claims;
pub use garbage::UnfinishedPulls;
pub use sync::SyncTime;

/// Number of hexadecimal digits in a layer's directory name. It is short enough for 200 names to fit a page
/// of mount options, but also short enough for an attacker to create two layers with the same name. The
/// complete digest is therefore stored for each layer, see [`Store::has_layer`].
const LAYER_NAME_DIGITS: usize = 16;
/// Minimum length of an id prefix.
pub const MIN_ID_PREFIX: usize = 4;
/// File with the boot id of the machine when the latest layers were unpacked.
const BOOT_FILE: &str = "boot";
const INDEX_FILE: &str = "index.json";

/// Index entry of an image.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Record {
    /// Public information; the image can be found by its `names` and `digests`.
    pub info: ImageInfo,
    /// Digests of its uncompressed layers, lowest first.
    pub diff_ids: Vec<String>,
    /// Digests of its blobs.
    pub blobs: BTreeSet<String>,
    /// Digest of an additional uppermost layer created by this store, see [`super::layer::implied`].
    #[serde(default)]
    pub correction: Option<String>,
    /// The references under which it was imported. `None` in the records of releases without pins.
    #[serde(default)]
    pins: Option<BTreeSet<String>>,
}

impl Record {
    /// Returns whether garbage collection must keep the image, because no registry may have it. A pin ends when its name is
    /// removed, or given to another image.
    pub fn is_pinned(&self) -> bool {
        let ImageInfo { id, names, digests, .. } = &self.info;
        self.pins.iter().flatten().any(|pin| pin == id || names.contains(pin) || digests.contains(pin))
    }

    /// Returns the digests of all layers to mount, lowest first.
    pub fn layers(&self) -> impl DoubleEndedIterator<Item = &String> {
        self.diff_ids.iter().chain(&self.correction)
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Index {
    images: BTreeMap<String, Record>,
    /// Layers of these images that may not have reached the disk, with the boot id of the machine that has written them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    unsynced: BTreeMap<String, String>,
}

impl Index {
    fn to_json(&self) -> Result<Vec<u8>, ImageError> {
        serde_json::to_vec(self).map_err(|e| ImageError::Document(e.to_string()))
    }
}

/// Image store of one root. All methods except lookups block.
pub struct Store {
    dir: PathBuf,
    index: RwLock<Arc<Index>>,
    /// Held while the index is changed. `true`: the file lacks a removal.
    index_change: Mutex<bool>,
    /// Locks by layer digest, held while the layer is unpacked.
    unpacking: Mutex<HashMap<String, Arc<Mutex<()>>>>,
    claims: Arc<Claims>,
    /// Layers that may not have been synced to disk yet, with the time since which they are complete.
    unsynced: Mutex<BTreeMap<String, Instant>>,
    /// Held by the sync in the background.
    syncing: Mutex<()>,
}

pub fn io_error(path: &Path) -> impl FnOnce(io::Error) -> ImageError + '_ {
    move |source| ImageError::Io { path: path.to_path_buf(), source }
}

/// Returns the SHA-256 digest of some bytes.
pub fn sha256_digest(bytes: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(bytes)))
}

/// Replaces a file durably. Returns `false` if the disk is full.
fn write_unless_full(path: &Path, content: &[u8]) -> Result<bool, ImageError> {
    match atomic_file::write(path, content, FileMode::Ordinary, Durability::Durable) {
        Err(error) if is_disk_full(&error) => Ok(false),
        written => written.map(|()| true).map_err(io_error(path)),
    }
}

fn boot_id() -> String {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default()
}

impl Store {
    /// Opens `dir`, creates it if missing, and removes the remains of an interrupted process.
    pub fn open(dir: PathBuf) -> Result<Store, ImageError> {
        for sub in ["blobs/sha256", "layers", "digests", "implied", "partial", "tmp"] {
            let path = dir.join(sub);
            std::fs::create_dir_all(&path).map_err(io_error(&path))?;
        }
        // Images contain set-uid programs, which the users of this machine must not execute.
        std::fs::set_permissions(&dir, std::fs::Permissions::from_mode(0o700)).map_err(io_error(&dir))?;
        let temporary = dir.join("tmp");
        for name in entries(&temporary)? {
            crate::tree::remove_tree(&temporary.join(name)).map_err(io_error(&temporary))?;
        }
        let path = dir.join(INDEX_FILE);
        let mut index: Index = match std::fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes)
                .map_err(|e| ImageError::DamagedIndex { path, reason: e.to_string() })?,
            Err(e) if e.kind() == io::ErrorKind::NotFound => Index::default(),
            Err(e) => return Err(io_error(&path)(e)),
        };
        for Record { info, pins, .. } in index.images.values_mut() {
            // Every pulled image has a digest.
            pins.get_or_insert_with(|| {
                info.names.iter().filter(|_| info.digests.is_empty()).cloned().collect()
            });
        }
        let store = Store {
            dir,
            index: RwLock::new(Arc::new(index)),
            index_change: Mutex::default(),
            unpacking: Mutex::default(),
            claims: Arc::default(),
            unsynced: Mutex::default(),
            syncing: Mutex::default(),
        };
        store.check_unsynced_layers()?;
        store.check_unreferenced_layers()?;
        store.add_missing_digests()?;
        store.remove_damaged_images()?;
        Ok(store)
    }

    /// Handles layers without an image, which an interrupted pull has left. They are kept so that the pull
    /// can continue, unless the machine was restarted: then some of their files may not have reached the
    /// disk.
    fn check_unreferenced_layers(&self) -> Result<(), ImageError> {
        let path = self.dir.join(BOOT_FILE);
        let now = boot_id();
        let before = std::fs::read_to_string(&path).unwrap_or_default();
        let of_images = self.layers_of_images();
        let layers = entries(&self.dir.join("layers"))?;
        let mut unreferenced = layers.into_iter().filter(|name| !of_images.contains(name));
        if before == now {
            self.unsynced.lock().extend(unreferenced.map(|name| (name, Instant::now())));
            return Ok(());
        }
        if !before.is_empty() {
            unreferenced.try_for_each(|name| self.remove_layer(&name))?;
        }
        // With the id of an earlier boot, the next start only removes such layers again.
        write_unless_full(&path, now.as_bytes()).map(drop)
    }

    /// Stores the digests of layers that were unpacked by an earlier version, which did not do so. They are
    /// those of the present images.
    fn add_missing_digests(&self) -> Result<(), ImageError> {
        let index = self.index();
        for digest in index.images.values().flat_map(|record| record.layers()) {
            let path = self.digest_path(digest);
            if !path.exists() {
                write_unless_full(&path, digest.as_bytes())?;
            }
        }
        Ok(())
    }

    /// Removes incomplete images from the index, so that they are pulled again instead of failing to start.
    fn remove_damaged_images(&self) -> Result<(), ImageError> {
        let is_complete = |record: &Record| {
            record.layers().all(|layer| self.has_layer(layer)) && self.blob(&record.info.id).is_ok()
        };
        let index = self.index();
        let damaged: Vec<&String> =
            index.images.iter().filter(|(_, record)| !is_complete(record)).map(|(id, _)| id).collect();
        if damaged.is_empty() {
            return Ok(());
        }
        self.shrink_index(|index| {
            for id in damaged {
                let names = index.images.remove(id).map(|record| record.info.names).unwrap_or_default();
                tracing::warn!(image = %id, ?names, "image is incomplete or damaged and was removed: pull or import it again");
            }
        })
    }

    fn index(&self) -> Arc<Index> {
        self.index.read().clone()
    }

    /// Writes a changed index to disk, then makes it visible.
    fn change_index<T>(&self, change: impl FnOnce(&mut Index) -> T) -> Result<T, ImageError> {
        let mut is_outdated = self.index_change.lock();
        let mut index = Index::clone(&self.index());
        let result = change(&mut index);
        self.list_unsynced(&mut index);
        let path = self.dir.join(INDEX_FILE);
        atomic_file::write(&path, index.to_json()?, FileMode::Ordinary, Durability::Durable)
            .map_err(io_error(&path))?;
        *is_outdated = false;
        *self.index.write() = Arc::new(index);
        Ok(result)
    }

    /// Like [`Self::change_index`] for a removal, which also becomes visible if the disk is full.
    fn shrink_index(&self, remove: impl FnOnce(&mut Index)) -> Result<(), ImageError> {
        let mut is_outdated = self.index_change.lock();
        let mut index = Index::clone(&self.index());
        remove(&mut index);
        self.list_unsynced(&mut index);
        *is_outdated = !write_unless_full(&self.dir.join(INDEX_FILE), &index.to_json()?)?;
        *self.index.write() = Arc::new(index);
        Ok(())
    }

    /// Returns a new path for a temporary file or directory on the store's file system.
    pub fn temporary_path(&self) -> PathBuf {
        self.dir.join("tmp").join(uuid::Uuid::new_v4().simple().to_string())
    }

    /// Returns the path to which a blob is downloaded. An existing file contains its beginning.
    pub fn partial_path(&self, digest: &str) -> PathBuf {
        self.dir.join("partial").join(digest.trim_start_matches("sha256:"))
    }

    fn blob_path(&self, digest: &str) -> PathBuf {
        self.dir.join("blobs/sha256").join(digest.trim_start_matches("sha256:"))
    }

    /// Returns the directory name of a layer, below `layers`.
    pub fn layer_name(diff_id: &str) -> &str {
        let hex = diff_id.trim_start_matches("sha256:");
        &hex[..LAYER_NAME_DIGITS.min(hex.len())]
    }

    fn layer_path(&self, diff_id: &str) -> PathBuf {
        self.dir.join("layers").join(Store::layer_name(diff_id))
    }

    /// Returns the path of the file with the complete digest of the layer in the directory of that name.
    fn digest_path(&self, diff_id: &str) -> PathBuf {
        self.dir.join("digests").join(Store::layer_name(diff_id))
    }

    /// Fails if `wanted` more bytes would fill the disk.
    pub fn check_disk_space(&self, wanted: u64) -> Result<(), ImageError> {
        layer::check_disk_space(&self.dir, wanted).map_err(io_error(&self.dir))
    }

    /// Returns whether a layer is unpacked. Compares the complete digest, because another layer may have the
    /// same directory name.
    pub fn has_layer(&self, diff_id: &str) -> bool {
        // In this order, because the digest is written before the layer is renamed to its final name.
        self.layer_path(diff_id).is_dir()
            && match std::fs::read_to_string(self.digest_path(diff_id)) {
                Ok(digest) => digest == diff_id,
                // Unpacked by an earlier version.
                Err(e) => e.kind() == io::ErrorKind::NotFound,
            }
    }

    /// Stores a small blob and returns its digest.
    pub fn put_blob(&self, bytes: &[u8]) -> Result<String, ImageError> {
        let digest = sha256_digest(bytes);
        let path = self.blob_path(&digest);
        if self.blob(&digest).is_err() {
            // Other pulls may store the same blob meanwhile, and garbage collection removes unknown files beside it.
            let write = |staged: StagedFile| {
                staged.file().write_all(bytes)?;
                staged.commit(Durability::Durable)
            };
            let staged = StagedFile::with_temporary_path(&path, &self.temporary_path(), FileMode::Ordinary);
            staged.and_then(write).map_err(io_error(&path))?;
        }
        Ok(digest)
    }

    /// Reads a small blob and verifies its digest.
    pub fn blob(&self, digest: &str) -> Result<Vec<u8>, ImageError> {
        let path = self.blob_path(digest);
        let mut bytes = Vec::new();
        let file = File::open(&path).map_err(io_error(&path))?;
        file.take(MAX_CONFIG + 1).read_to_end(&mut bytes).map_err(io_error(&path))?;
        let got = sha256_digest(&bytes);
        if got != digest {
            return Err(ImageError::BadDigest { expected: digest.to_owned(), got });
        }
        Ok(bytes)
    }

    /// Adds an image whose layers are present and claimed. If other images have its names, they lose them.
    pub fn add_image(
        &self,
        config_bytes: &[u8],
        manifest: Option<&[u8]>,
        names: &[ImageName],
        repo_digests: &[String],
        size: u64,
        sync: SyncTime,
    ) -> Result<ImageInfo, ImageError> {
        let config = Config::parse(config_bytes)?;
        let blobs: BTreeSet<String> = manifest.into_iter().chain([config_bytes]).map(sha256_digest).collect();
        let _claim = self.claim(&blobs);
        let id = sha256_digest(config_bytes);
        let put_blobs =
            || manifest.into_iter().chain([config_bytes]).try_for_each(|b| self.put_blob(b).map(drop));
        let names: Vec<String> =
            names.iter().filter(|n| n.digest.is_none()).map(ImageName::to_string).collect();
        let known = self.index().images.get(&id).cloned();
        let has_all = |have: &[String], new: &[String]| new.iter().all(|item| have.contains(item));
        if let Some(known) = known
            && has_all(&known.info.names, &names)
            && has_all(&known.info.digests, repo_digests)
            && blobs.is_subset(&known.blobs)
            && (sync == SyncTime::Later || self.index().unsynced.is_empty())
        {
            return put_blobs().map(|()| known.info);
        }
        let (correction, _claim) = self.create_correction(&config.rootfs.diff_ids)?.unzip();
        if sync == SyncTime::Now {
            self.sync(
                config.rootfs.diff_ids.iter().chain(&correction).map(|digest| Store::layer_name(digest)),
            )?;
        }
        // Last, because an outdated index file may still have the image.
        put_blobs()?;
        self.change_index(|index| {
            for record in index.images.values_mut() {
                record.info.names.retain(|n| !names.contains(n));
                let is_other = record.info.id != id;
                record.pins.iter_mut().for_each(|pins| pins.retain(|pin| !(is_other && names.contains(pin))));
            }
            let record = index.images.entry(id.clone()).or_insert_with(|| Record {
                info: ImageInfo { id, size, config: config.image_config(), ..ImageInfo::default() },
                diff_ids: config.rootfs.diff_ids.clone(),
                blobs: BTreeSet::new(),
                correction: None,
                pins: Some(BTreeSet::new()),
            });
            record.correction = correction;
            record.blobs.extend(blobs);
            add_missing(&mut record.info.names, names);
            add_missing(&mut record.info.digests, repo_digests.iter().cloned());
            record.info.clone()
        })
    }

    /// Pins a present image under the names of its import, or by its ID if it has none. See [`Record::is_pinned`].
    pub fn pin(&self, id: &str, names: &[ImageName]) -> Result<(), ImageError> {
        let new = names.iter().map(ImageName::to_string).chain(names.is_empty().then(|| id.to_owned()));
        let pinned = self.change_index(|index| {
            index.images.get_mut(id).map(|r| r.pins.get_or_insert_default().extend(new))
        });
        pinned?.ok_or_else(|| ImageError::NotFound(id.to_owned()))
    }

    /// Finds an image by id, name, or name with digest.
    pub fn find(&self, image: &str) -> Option<Record> {
        let index = self.index();
        let id = if name::is_hex(image) { format!("sha256:{image}") } else { image.to_owned() };
        if let Some(record) = index.images.get(&id) {
            return Some(record.clone());
        }
        let full = ImageName::parse(image).ok()?.to_string();
        let has = |r: &&Record| r.info.names.contains(&full) || r.info.digests.contains(&full);
        index.images.values().find(has).cloned()
    }

    /// Finds an image and protects its layers from garbage collection while the claim exists.
    pub fn find_and_claim(&self, image: &str) -> Option<(Record, Claim)> {
        let claim = self.claim(self.find(image)?.layers());
        // If the image was removed before the claim, its layers may be being collected: look it up again.
        let record = self.find(image)?;
        let confirmed = self.claim(record.layers());
        drop(claim);
        Some((record, confirmed))
    }

    /// Finds an image like [`Self::find`], but also by a prefix of its id; returns whether it was found by
    /// id.
    pub fn resolve(&self, text: &str) -> Option<(Record, bool)> {
        if let Some(record) = self.find(text) {
            let by_id = text == record.info.id || name::is_hex(text);
            return Some((record, by_id));
        }
        let digits = text.trim_start_matches("sha256:");
        let hexadecimal = digits.len() >= MIN_ID_PREFIX && digits.bytes().all(|b| b.is_ascii_hexdigit());
        let index = self.index();
        let beginning = format!("sha256:{digits}");
        let mut found = index.images.iter().filter(|(id, _)| hexadecimal && id.starts_with(&beginning));
        let (_, record) = found.next()?;
        if found.next().is_some() { None } else { Some((record.clone(), true)) }
    }

    /// Returns all images.
    pub fn list(&self) -> Vec<ImageInfo> {
        self.index().images.values().map(|r| r.info.clone()).collect()
    }

    /// Removes a name, and the image with its last name; or by id the image with all names. `user` returns
    /// the user of an image id or full name; an image in use is not removed.
    pub fn remove(&self, image: &str, user: impl Fn(&str) -> Option<String>) -> Result<(), ImageError> {
        let (record, by_id) = self.resolve(image).ok_or_else(|| ImageError::NotFound(image.to_owned()))?;
        let id = record.info.id.clone();
        let full = ImageName::parse(image).ok().map(|n| n.to_string()).unwrap_or_default();
        let others = |all: &[String]| all.iter().filter(|n| **n != full).cloned().collect::<Vec<_>>();
        let names = others(&record.info.names);
        let digests = others(&record.info.digests);
        let last = by_id || names.is_empty();
        if let Some(user) = user(if last { &id } else { &full }) {
            return Err(ImageError::InUse { image: image.to_owned(), user });
        }
        self.shrink_index(|index| {
            if last {
                index.images.remove(&id);
            } else if let Some(record) = index.images.get_mut(&id) {
                (record.info.names, record.info.digests) = (names, digests);
            }
        })
    }

    fn layers_of_images(&self) -> BTreeSet<String> {
        let index = self.index();
        index.images.values().flat_map(|r| r.layers()).map(|d| Store::layer_name(d).to_owned()).collect()
    }
}

fn add_missing(list: &mut Vec<String>, new: impl IntoIterator<Item = String>) {
    for item in new {
        if !list.contains(&item) {
            list.push(item);
        }
    }
}

fn entries(dir: &Path) -> Result<Vec<String>, ImageError> {
    let mut names = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(io_error(dir))? {
        names.push(entry.map_err(io_error(dir))?.file_name().to_string_lossy().into_owned());
    }
    Ok(names)
}

#[cfg(test)]
mod tests;
