//! The option `--log-archive` of servers and agents: a directory, or a bucket of an S3 service.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{fmt, io};

use anyhow::{Context, Result};
use async_trait::async_trait;
use backup::{Storage, Target};
use futures::TryStreamExt;
use observe::logs::archive::{Archive, Directory, MAX_SEGMENT_BYTES};

/// Opens the archive. Nothing is read or written yet: an unavailable archive must not keep a process from starting.
pub fn open(text: &str) -> Result<Arc<dyn Archive>> {
    Ok(match text.parse().context("--log-archive")? {
        Target::Directory(path) => Arc::new(Directory(path)),
        target => Arc::new(Bucket { target, clients: Mutex::default() }),
    })
}

/// Time for which a client and its connections are used. The next one reads the credentials again.
const CLIENT_LIFETIME: Duration = Duration::from_secs(300);

struct Bucket {
    target: Target,
    /// Clients by directory, with the time of their creation.
    clients: Mutex<HashMap<String, (Arc<Storage>, Instant)>>,
}

impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.target.fmt(f)
    }
}

impl Bucket {
    fn open(&self, dir: &str) -> io::Result<Arc<Storage>> {
        let mut clients = self.clients.lock().unwrap_or_else(PoisonError::into_inner);
        clients.retain(|_, (_, created)| created.elapsed() < CLIENT_LIFETIME);
        if let Some((client, _)) = clients.get(dir) {
            return Ok(client.clone());
        }
        let target: Target = format!("{}/{dir}", self.target).parse().map_err(io::Error::other)?;
        let client = Arc::new(target.open().map_err(io::Error::other)?);
        clients.insert(dir.to_owned(), (client.clone(), Instant::now()));
        Ok(client)
    }
}

#[async_trait]
impl Archive for Bucket {
    async fn write(&self, dir: &str, name: &str, bytes: Vec<u8>) -> io::Result<()> {
        let storage = self.open(dir)?;
        let mut upload = storage.create(name, bytes.len() as u64, 0).await.map_err(io::Error::other)?;
        if let Err(error) = upload.write(&bytes).await {
            upload.abort().await;
            return Err(io::Error::other(error));
        }
        upload.finish(name).await.map(drop).map_err(io::Error::other)
    }

    async fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        let files = self.open(dir)?.list().await.map_err(io::Error::other)?;
        Ok(files.into_iter().map(|file| file.name).collect())
    }

    async fn read(&self, dir: &str, name: &str) -> io::Result<Vec<u8>> {
        let content = self.open(dir)?.read(name).await.map_err(io::Error::other)?;
        let append = async |mut bytes: Vec<u8>, piece: bytes::Bytes| {
            bytes.extend_from_slice(&piece);
            if bytes.len() as u64 > MAX_SEGMENT_BYTES {
                Err(io::Error::other("the file is too large"))
            } else {
                Ok(bytes)
            }
        };
        content.try_fold(Vec::new(), append).await
    }

    async fn delete(&self, dir: &str, name: &str) -> io::Result<()> {
        self.open(dir)?.delete(name).await.map_err(io::Error::other)
    }
}
