//! The files of an image archive.
//!
//! They are extracted to temporary files with generated names; the names in the archive are only used as keys.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use sha2::{Digest, Sha256};
use tar::EntryType;

use super::document::MAX_CONFIG;
use super::layer;
use super::tarball::{Tarball, clean};
use crate::error::ImageError;

/// Maximum size of a file in an archive, in bytes; the largest files are layers.
const MAX_FILE: u64 = 64 << 30;
/// Maximum number of files in an archive.
const MAX_FILES: usize = 100_000;
/// Size of the copy buffer, in bytes.
const CHUNK: usize = 256 << 10;
pub const NOT_AN_IMAGE: &str = "neither a docker-save nor an OCI image archive";
/// First bytes of the compressions that only archives have, and the programs that read them.
const PROGRAMS: [(&[u8], &str); 3] = [(b"BZh", "bzip2"), (b"\xfd7zXZ\0", "xz"), (b"\x04\x22\x4d\x18", "lz4")];

enum ExtractedFile {
    File { path: PathBuf, digest: String, size: u64 },
    Link(PathBuf),
}

/// The files of an archive. Those that were not moved are removed when this is dropped.
pub struct ExtractedArchive<'a> {
    archive: &'a Path,
    temporary_path: &'a dyn Fn() -> PathBuf,
    files: HashMap<PathBuf, ExtractedFile>,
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

impl<'a> ExtractedArchive<'a> {
    /// Extracts each file to a new path from `temporary_path`.
    pub fn read(
        temporary_path: &'a dyn Fn() -> PathBuf,
        archive: &'a Path,
    ) -> Result<ExtractedArchive<'a>, ImageError> {
        let mut extracted = ExtractedArchive { archive, temporary_path, files: HashMap::new() };
        let file =
            File::open(archive).map_err(|source| ImageError::Io { path: archive.to_path_buf(), source })?;
        let has_magic = |magic: &[u8]| {
            let mut head = vec![0; magic.len()];
            file.read_exact_at(&mut head, 0).is_ok() && head == magic
        };
        match PROGRAMS.iter().find(|(magic, _)| has_magic(magic)) {
            Some((_, program)) => extracted.extract_with(program, file)?,
            None => {
                extracted.extract(layer::decompress(file).map_err(|e| extracted.damaged(e.to_string()))?)?
            }
        }
        Ok(extracted)
    }

    /// Extracts the output of a program that decompresses. The digests of the files show whether it was complete.
    fn extract_with(&mut self, program: &str, file: File) -> Result<(), ImageError> {
        let failed = |error| {
            format!("cannot run {program}: {error}: install it, or compress the archive with gzip or zstd")
        };
        let child =
            Command::new(program).arg("-dc").stdin(file).stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
        let mut child = child.map_err(|error| self.damaged(failed(error)))?;
        let extracted = self.extract(child.stdout.take().expect("a pipe"));
        child.wait().map_err(|error| self.damaged(failed(error)))?;
        extracted
    }

    fn extract(&mut self, source: impl Read) -> Result<(), ImageError> {
        let mut tar = Tarball::new(BufReader::with_capacity(CHUNK, source));
        loop {
            let member = match tar.next_member() {
                Ok(Some(member)) => member,
                Ok(None) => return Ok(()),
                // If even the beginning is not a tar archive, the file is of another type rather than damaged.
                Err(_) if self.files.is_empty() => return Err(self.damaged(NOT_AN_IMAGE)),
                Err(error) => return Err(self.damaged(error.to_string())),
            };
            if self.files.len() >= MAX_FILES {
                return Err(self.damaged("too many files"));
            }
            let name = clean(Path::new(OsStr::from_bytes(&member.path)));
            let target = Path::new(OsStr::from_bytes(&member.link));
            let file = match member.kind {
                EntryType::Regular => self.save(&mut tar)?,
                // The target of a hard link is a path in the archive, that of a symbolic link is relative to its directory.
                EntryType::Link if clean(target) != name => ExtractedFile::Link(clean(target)),
                EntryType::Symlink => ExtractedFile::Link(clean(&name.with_file_name(target))),
                _ => continue,
            };
            if let Some(ExtractedFile::File { path, .. }) = self.files.insert(name, file) {
                remove_temporary_file(&path);
            }
        }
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

    /// Returns an error of this archive.
    pub fn damaged(&self, reason: impl Into<String>) -> ImageError {
        ImageError::Archive { path: self.archive.to_path_buf(), reason: reason.into() }
    }

    /// Returns the extracted path, the digest and the size of a file.
    pub fn file(&self, name: &str) -> Result<(&Path, &str, u64), ImageError> {
        let mut name = &clean(Path::new(name));
        for _ in 0..8 {
            match self.files.get(name) {
                Some(ExtractedFile::File { path, digest, size }) => return Ok((path, digest, *size)),
                Some(ExtractedFile::Link(target)) => name = target,
                None => break,
            }
        }
        Err(self.damaged(format!("{} is missing", name.display())))
    }

    /// Reads a JSON document.
    pub fn bytes(&self, name: &str) -> Result<Vec<u8>, ImageError> {
        let (path, _, size) = self.file(name)?;
        if size > MAX_CONFIG {
            return Err(ImageError::TooLarge { what: "image document", limit: MAX_CONFIG });
        }
        std::fs::read(path).map_err(|source| ImageError::Io { path: path.to_path_buf(), source })
    }

    /// Returns the file of a blob of an OCI layout after comparing its content with its digest.
    pub fn blob(&self, digest: &str) -> Result<(&Path, u64), ImageError> {
        let (path, got, size) = self.file(&blob_name(digest))?;
        if got != digest {
            return Err(ImageError::BadDigest { expected: digest.to_owned(), got: got.to_owned() });
        }
        Ok((path, size))
    }

    /// Reads a JSON document of an OCI layout.
    pub fn document(&self, digest: &str) -> Result<Vec<u8>, ImageError> {
        self.blob(digest)?;
        self.bytes(&blob_name(digest))
    }
}

fn blob_name(digest: &str) -> String {
    format!("blobs/{}", digest.replacen(':', "/", 1))
}
