//! Imports image archives: `docker save` and OCI image layouts, plain or compressed.
//!
//! The files of the archive are extracted to temporary files with generated names; the names in the archive
//! are only used as keys.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use serde::Deserialize;
use sha2::{Digest, Sha256};
use tar::EntryType;

use super::ImageInfo;
use super::document::{Config, Descriptor, MAX_CONFIG, MAX_NESTING, Manifest, architecture};
use super::layer;
use super::name::ImageName;
use super::store::Store;
use super::tarball::Tarball;
use crate::error::ImageError;

/// Maximum size of a file in an archive, in bytes; the largest files are layers.
const MAX_FILE: u64 = 64 << 30;
/// Maximum number of files in an archive.
const MAX_FILES: usize = 100_000;
/// Size of the copy buffer, in bytes.
const CHUNK: usize = 256 << 10;
const NOT_AN_IMAGE: &str = "neither a docker-save nor an OCI image archive";
/// Annotations that contain the name of an image.
const NAME_ANNOTATIONS: [&str; 2] = ["io.containerd.image.name", "org.opencontainers.image.ref.name"];

/// An entry of docker's `manifest.json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerImage {
    config: String,
    repo_tags: Option<Vec<String>>,
    layers: Vec<String>,
}

enum ExtractedFile {
    File { path: PathBuf, digest: String, size: u64 },
    Link(String),
}

/// The files of an archive. Those that were not moved are removed when this is dropped.
pub struct ExtractedArchive<'a> {
    archive: &'a Path,
    temporary_path: &'a dyn Fn() -> PathBuf,
    files: HashMap<String, ExtractedFile>,
}

impl Drop for ExtractedArchive<'_> {
    fn drop(&mut self) {
        for file in self.files.values() {
            if let ExtractedFile::File { path, .. } = file {
                remove_temporary_file(path);
            }
        }
    }
}

fn remove_temporary_file(path: &Path) {
    if let Err(e) = std::fs::remove_file(path)
        && e.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(path = %path.display(), error = %e, "cannot remove a temporary file of an import");
    }
}

/// Imports all images of an archive with their names.
pub fn import(store: &Store, path: &Path) -> Result<Vec<ImageInfo>, ImageError> {
    let temporary_path = || store.temporary_path();
    let extracted = ExtractedArchive::read(&temporary_path, path)?;
    let images = extracted.images()?;
    images.iter().map(|image| image.add_to(store)).collect()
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
        store.add_image(&self.config, self.manifest.as_deref(), &self.names, &self.digests, self.size)
    }
}

fn names_of(descriptor: &Descriptor) -> Result<Vec<ImageName>, ImageError> {
    let value = NAME_ANNOTATIONS.iter().find_map(|key| descriptor.annotations.get(*key));
    // The second annotation may contain only a tag, without the repository.
    let full = value.filter(|v| v.contains(['/', ':']));
    full.map(|v| ImageName::parse(v)).into_iter().collect()
}

impl<'a> ExtractedArchive<'a> {
    /// Returns the images, of which there is at least one.
    pub fn images(&self) -> Result<Vec<ArchivedImage>, ImageError> {
        let mut images = Vec::new();
        if self.files.contains_key("manifest.json") {
            images = self.docker_images()?;
        } else if self.files.contains_key("index.json") {
            let index = Manifest::parse(&self.bytes("index.json")?)?;
            for descriptor in index.manifests.iter().flatten() {
                images.extend(self.oci_image(descriptor, &names_of(descriptor)?, 0)?);
            }
        } else {
            return Err(self.damaged(NOT_AN_IMAGE));
        }
        match images.is_empty() {
            true => Err(self.damaged(format!("it contains no image for linux/{}", architecture()))),
            false => Ok(images),
        }
    }

    /// Extracts each file to a new path from `temporary_path`.
    pub fn read(
        temporary_path: &'a dyn Fn() -> PathBuf,
        archive: &'a Path,
    ) -> Result<ExtractedArchive<'a>, ImageError> {
        let mut extracted = ExtractedArchive { archive, temporary_path, files: HashMap::new() };
        let file =
            File::open(archive).map_err(|source| ImageError::Io { path: archive.to_path_buf(), source })?;
        let damaged =
            |e: io::Error| ImageError::Archive { path: archive.to_path_buf(), reason: e.to_string() };
        // If even the beginning is not a tar archive, the file is of another type rather than damaged.
        let unreadable =
            |e, is_first| if is_first { damaged(io::Error::other(NOT_AN_IMAGE)) } else { damaged(e) };
        let mut tar =
            Tarball::new(BufReader::with_capacity(CHUNK, layer::decompress(file).map_err(damaged)?));
        while let Some(member) = tar.next_member().map_err(|e| unreadable(e, extracted.files.is_empty()))? {
            let path = |bytes: &[u8]| PathBuf::from(OsStr::from_bytes(bytes));
            let name = normalize_path(&path(&member.path));
            if extracted.files.len() >= MAX_FILES {
                return Err(extracted.damaged("too many files"));
            }
            match member.kind {
                EntryType::Regular => {
                    let file = extracted.save(&mut tar)?;
                    extracted.files.insert(name, file);
                }
                // The target of a hard link is a path in the archive, that of a symbolic link is relative to
                // its directory.
                EntryType::Link => drop(
                    extracted.files.insert(name, ExtractedFile::Link(normalize_path(&path(&member.link)))),
                ),
                EntryType::Symlink => {
                    let parent = Path::new(&name).parent().unwrap_or(Path::new(""));
                    let target = normalize_path(&parent.join(path(&member.link)));
                    extracted.files.insert(name, ExtractedFile::Link(target));
                }
                _ => {}
            }
        }
        Ok(extracted)
    }

    /// Extracts a file from the archive.
    fn save(&self, mut source: impl Read) -> Result<ExtractedFile, ImageError> {
        let path = (self.temporary_path)();
        let io_error = |source| ImageError::Io { path: path.clone(), source };
        let mut file = File::create(&path).map_err(io_error)?;
        let mut hash = Sha256::new();
        let mut total = 0u64;
        let mut chunk = vec![0; CHUNK];
        loop {
            let written = source.read(&mut chunk).and_then(|count| {
                hash.update(&chunk[..count]);
                file.write_all(&chunk[..count]).map(|()| count)
            });
            total += match written {
                Ok(0) => break,
                Ok(count) => count as u64,
                Err(e) => return Err(self.remove_and_fail(&path, io_error(e))),
            };
            if total > MAX_FILE {
                return Err(
                    self.remove_and_fail(&path, ImageError::TooLarge { what: "file", limit: MAX_FILE })
                );
            }
        }
        Ok(ExtractedFile::File {
            path,
            digest: format!("sha256:{}", hex::encode(hash.finalize())),
            size: total,
        })
    }

    fn remove_and_fail(&self, path: &Path, error: ImageError) -> ImageError {
        remove_temporary_file(path);
        error
    }

    fn damaged(&self, reason: impl Into<String>) -> ImageError {
        ImageError::Archive { path: self.archive.to_path_buf(), reason: reason.into() }
    }

    fn file(&self, name: &str) -> Result<(&Path, &str, u64), ImageError> {
        let mut name = name.to_owned();
        for _ in 0..8 {
            match self.files.get(&normalize_path(Path::new(&name))) {
                Some(ExtractedFile::File { path, digest, size }) => return Ok((path, digest, *size)),
                Some(ExtractedFile::Link(target)) => name = target.clone(),
                None => break,
            }
        }
        Err(self.damaged(format!("{name} is missing")))
    }

    /// Reads a JSON document.
    fn bytes(&self, name: &str) -> Result<Vec<u8>, ImageError> {
        let (path, _, size) = self.file(name)?;
        if size > MAX_CONFIG {
            return Err(ImageError::TooLarge { what: "image document", limit: MAX_CONFIG });
        }
        std::fs::read(path).map_err(|source| ImageError::Io { path: path.to_path_buf(), source })
    }

    /// Returns the file of a blob of an OCI layout after comparing its content with its digest.
    fn blob(&self, digest: &str) -> Result<(&Path, u64), ImageError> {
        let (path, got, size) = self.file(&blob_name(digest))?;
        if got != digest {
            return Err(ImageError::BadDigest { expected: digest.to_owned(), got: got.to_owned() });
        }
        Ok((path, size))
    }

    fn docker_images(&self) -> Result<Vec<ArchivedImage>, ImageError> {
        let list: Vec<DockerImage> = serde_json::from_slice(&self.bytes("manifest.json")?)
            .map_err(|e| self.damaged(format!("manifest.json: {e}")))?;
        let mut images = Vec::new();
        for image in list {
            let config_bytes = self.bytes(&image.config)?;
            let names = image.repo_tags.unwrap_or_default();
            let names = names.iter().map(|n| ImageName::parse(n)).collect::<Result<Vec<_>, _>>()?;
            let mut layers = Vec::new();
            for layer in &image.layers {
                let (path, _, size) = self.file(layer)?;
                layers.push((path, size));
            }
            images.push(self.image(&config_bytes, None, &layers, &names, &[])?);
        }
        Ok(images)
    }

    /// Returns the image of an index descriptor; `None` if it is for another platform.
    fn oci_image(
        &self,
        descriptor: &Descriptor,
        names: &[ImageName],
        depth: usize,
    ) -> Result<Option<ArchivedImage>, ImageError> {
        if depth > MAX_NESTING {
            return Err(self.damaged("indexes are nested too deeply"));
        }
        self.blob(&descriptor.digest)?;
        let manifest_bytes = self.bytes(&blob_name(&descriptor.digest))?;
        let manifest = Manifest::parse(&manifest_bytes)?;
        if manifest.is_index() {
            return match manifest.for_this_machine() {
                Ok(inner) => self.oci_image(inner, names, depth + 1),
                Err(_) => Ok(None),
            };
        }
        let config =
            manifest.config.as_ref().ok_or_else(|| self.damaged("a manifest has no configuration"))?;
        self.blob(&config.digest)?;
        let config_bytes = self.bytes(&blob_name(&config.digest))?;
        let mut layers = Vec::new();
        for layer in &manifest.layers {
            let (path, size) = self.blob(&layer.digest)?;
            layers.push((path, size));
        }
        let digests: Vec<String> = names.iter().map(|n| n.with_digest(&descriptor.digest)).collect();
        self.image(&config_bytes, Some(&manifest_bytes), &layers, names, &digests).map(Some)
    }

    fn image(
        &self,
        config_bytes: &[u8],
        manifest: Option<&[u8]>,
        layers: &[(&Path, u64)],
        names: &[ImageName],
        digests: &[String],
    ) -> Result<ArchivedImage, ImageError> {
        let config = Config::parse(config_bytes)?;
        if config.rootfs.diff_ids.len() != layers.len() {
            return Err(self.damaged("configuration and manifest have different numbers of layers"));
        }
        let files = layers.iter().map(|(path, _)| path.to_path_buf());
        Ok(ArchivedImage {
            config: config_bytes.to_vec(),
            manifest: manifest.map(<[u8]>::to_vec),
            layers: config.rootfs.diff_ids.into_iter().zip(files).collect(),
            names: names.to_vec(),
            digests: digests.to_vec(),
            size: layers.iter().map(|(_, size)| size).sum::<u64>() + config_bytes.len() as u64,
        })
    }
}

fn blob_name(digest: &str) -> String {
    format!("blobs/{}", digest.replacen(':', "/", 1))
}

/// Normalises a path for use as a key: removes `.` and `..`, which cannot lead out of the archive.
fn normalize_path(path: &Path) -> String {
    let mut parts: Vec<String> = Vec::new();
    for part in path.components() {
        match part {
            Component::Normal(name) => parts.push(name.to_string_lossy().into_owned()),
            Component::ParentDir => drop(parts.pop()),
            _ => {}
        }
    }
    parts.join("/")
}
