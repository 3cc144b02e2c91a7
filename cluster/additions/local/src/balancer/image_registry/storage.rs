//! Files of the registry: `uploads/ID`, `blobs/HEX`, and `tags/HASH` with the digest and media type of a manifest.
//!
//! A blob or tag gets its name only when it is complete and on disk. Only hexadecimal digits of a request become part of a path.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use http_body_util::BodyExt;
use hyper::body::Incoming;
use runtime::image::{is_digest, stream_digest};
use sha2::{Digest, Sha256};
use tokio::fs;
use tokio::io::AsyncWriteExt;

pub struct Storage {
    dir: PathBuf,
}

impl Storage {
    /// Creates the subdirectories, and removes unfinished uploads.
    pub fn open(dir: &Path) -> io::Result<Storage> {
        for name in ["uploads", "blobs", "tags"] {
            std::fs::create_dir_all(dir.join(name))?;
        }
        for entry in std::fs::read_dir(dir.join("uploads"))? {
            std::fs::remove_file(entry?.path())?;
        }
        Ok(Storage { dir: dir.to_owned() })
    }

    /// Returns the path of a blob.
    pub fn blob(&self, digest: &str) -> io::Result<PathBuf> {
        let hex = digest.strip_prefix("sha256:").filter(|_| is_digest(digest)).ok_or(ErrorKind::NotFound)?;
        Ok(self.dir.join("blobs").join(hex))
    }

    /// Creates an empty upload, and returns its ID.
    pub async fn begin(&self) -> io::Result<String> {
        let id = hex::encode(rand::random::<[u8; 16]>());
        fs::write(self.upload(&id)?, b"").await?;
        Ok(id)
    }

    /// Appends to an upload, and returns its size. After a failure, such as a full disk, the upload is removed.
    pub async fn append(&self, id: &str, body: Incoming) -> io::Result<u64> {
        let path = self.upload(id)?;
        let size = append_body(&path, body).await;
        if size.is_err() {
            fs::remove_file(&path).await?;
        }
        size
    }

    /// Turns an upload into a blob, and returns its digest. Fails with `InvalidData` if another one is expected.
    pub async fn finish(&self, id: &str, expected: Option<&str>) -> io::Result<String> {
        let path = self.upload(id)?;
        let file = fs::File::open(&path).await?.into_std().await;
        let digest = tokio::task::spawn_blocking(move || stream_digest(file)).await??;
        if expected.is_some_and(|expected| expected != digest) {
            fs::remove_file(&path).await?;
            return Err(io::Error::new(
                ErrorKind::InvalidData,
                format!("the content has the digest {digest}"),
            ));
        }
        publish(&path, &self.blob(&digest)?).await?;
        Ok(digest)
    }

    /// Serves a blob as the manifest at the path of a URL.
    pub async fn tag(&self, url_path: &str, digest: &str, media_type: &str) -> io::Result<()> {
        let id = self.begin().await?;
        let path = self.upload(&id)?;
        fs::write(&path, serde_json::to_vec(&(digest, media_type))?).await?;
        publish(&path, &self.tag_file(url_path)).await
    }

    /// Returns the digest and the media type of the manifest at the path of a URL.
    pub async fn resolve(&self, url_path: &str) -> io::Result<(String, String)> {
        let bytes = fs::read(self.tag_file(url_path)).await?;
        serde_json::from_slice(&bytes).map_err(io::Error::other)
    }

    fn tag_file(&self, url_path: &str) -> PathBuf {
        self.dir.join("tags").join(hex::encode(Sha256::digest(url_path.as_bytes())))
    }

    fn upload(&self, id: &str) -> io::Result<PathBuf> {
        let is_valid = hex::decode(id).is_ok_and(|bytes| !bytes.is_empty());
        if is_valid { Ok(self.dir.join("uploads").join(id)) } else { Err(ErrorKind::NotFound.into()) }
    }
}

async fn append_body(path: &Path, mut body: Incoming) -> io::Result<u64> {
    let mut file = fs::OpenOptions::new().append(true).open(path).await?;
    while let Some(frame) = body.frame().await {
        if let Ok(data) = frame.map_err(io::Error::other)?.into_data() {
            file.write_all(&data).await?;
        }
    }
    file.flush().await?;
    Ok(file.metadata().await?.len())
}

async fn publish(upload: &Path, path: &Path) -> io::Result<()> {
    fs::File::open(upload).await?.sync_all().await?;
    fs::rename(upload, path).await
}
