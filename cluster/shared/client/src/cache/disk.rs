//! Copies of caches on disk, from which a process starts if no server can be reached.
//!
//! A copy is a JSON document with a version, replaced as a whole. An unreadable copy is ignored: a server will
//! send the objects again.

use crate::{
    cache::{
        entry::Entry,
        store::{Initial, Store},
    },
    codec::ToJson,
    object::{AnyObject, Cacheable, typed_ref},
};
use base::atomic_file::{Durability, FileMode, StagedFile};
use futures::FutureExt;
use serde::Deserialize;
use std::{
    fs, io,
    io::Write,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

const VERSION: u32 = 1;
/// Time after which a server that has not answered is considered unavailable.
const SERVER_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before writing, so that changes in quick succession are written together.
const WRITE_DELAY: Duration = Duration::from_millis(300);
/// Limits writing to one `WRITE_SHARE`th of the time.
const WRITE_SHARE: u32 = 50;
/// Longest pause after a write: one slow write must not leave the copy outdated for minutes.
const LONGEST_PAUSE: Duration = Duration::from_secs(20);

type Encode = fn(&[Arc<dyn AnyObject>], &mut dyn Write) -> serde_json::Result<()>;
type Decode = fn(&str) -> io::Result<Vec<Arc<dyn AnyObject>>>;

/// Path of a cache's copy, and the functions that encode and decode its objects.
pub(crate) struct DiskCopy {
    path: PathBuf,
    encode: Encode,
    decode: Decode,
}

#[derive(Deserialize)]
struct Document<T> {
    version: u32,
    items: Vec<T>,
}

impl DiskCopy {
    pub fn new<K: Cacheable + ToJson>(path: PathBuf) -> Self {
        Self { path, encode: encode::<K>, decode: decode::<K> }
    }
}

/// Writes a [`Document`] object by object, so that its whole text is never in memory.
fn encode<K: ToJson + 'static>(
    objects: &[Arc<dyn AnyObject>],
    out: &mut dyn Write,
) -> serde_json::Result<()> {
    let mut write = |text: &str| out.write_all(text.as_bytes()).map_err(serde_json::Error::io);
    write(&format!(r#"{{"version":{VERSION},"items":["#))?;
    for (position, object) in objects.iter().enumerate() {
        if position > 0 {
            write(",")?;
        }
        write(&typed_ref::<K>(&**object).to_json()?)?;
    }
    write("]}")
}

/// Returns the objects without their revisions.
fn decode<K: Cacheable>(text: &str) -> io::Result<Vec<Arc<dyn AnyObject>>> {
    let document: Document<K> = serde_json::from_str(text)?;
    if document.version != VERSION {
        let version = document.version;
        return Err(io::Error::other(format!("unsupported version {version}, expected {VERSION}")));
    }
    let objects = document.items.into_iter().map(|mut object| -> Arc<dyn AnyObject> {
        object.meta_mut().resource_version = None;
        Arc::new(object)
    });
    Ok(objects.collect())
}

/// Starts from the copy if no server answers, and writes it after each change of the cache. Ends with the cache.
pub(crate) async fn maintain(copy: DiskCopy, cache: Weak<Store>) {
    let Some(changes) = cache.upgrade().map(|cache| cache.subscribe(Initial::All)) else { return };
    let mut restored = std::pin::pin!(restore(&copy, cache.clone()).fuse());
    loop {
        tokio::select! {
            // An empty list must be written, too.
            () = &mut restored => {}
            changed = changes.next() => if changed.is_none() {
                return;
            },
        }
        tokio::time::sleep(WRITE_DELAY).await;
        while let Some(Some(_)) = changes.next().now_or_never() {}
        let Some(items) = cache.upgrade().filter(|cache| cache.is_current()).map(|cache| cache.list()) else {
            continue;
        };
        let items: Vec<_> = items.iter().map(Entry::object).collect();
        let path = copy.path.clone();
        let encode = copy.encode;
        let began = Instant::now();
        let written = tokio::task::spawn_blocking(move || write(&path, |out| encode(&items, out))).await;
        if let Ok(Err(error)) = written {
            tracing::warn!(path = %copy.path.display(), %error, "cannot write the copy of a cache");
        }
        tokio::time::sleep(LONGEST_PAUSE.min(began.elapsed() * WRITE_SHARE)).await;
    }
}

/// Loads the copy into the cache if no server answers; returns once one does.
async fn restore(copy: &DiskCopy, cache: Weak<Store>) {
    let Some(store) = cache.upgrade() else { return };
    if !store.has_no_server(SERVER_TIMEOUT).await {
        return;
    }
    let path = copy.path.clone();
    let decode = copy.decode;
    let found = tokio::task::spawn_blocking(move || read(&path, decode)).await;
    match found {
        Ok(Ok(Some(objects))) => {
            tracing::info!(path = %copy.path.display(), count = objects.len(), "no server answers, starting from the copy on disk");
            store.restore(objects);
        }
        Ok(Err(error)) => {
            tracing::warn!(path = %copy.path.display(), %error, "cannot read the copy of a cache")
        }
        Ok(Ok(None)) | Err(_) => {}
    }
    store.current().await;
}

fn read(path: &Path, decode: Decode) -> io::Result<Option<Vec<Arc<dyn AnyObject>>>> {
    match fs::read_to_string(path) {
        Ok(text) => decode(&text).map(Some),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Writes the file and renames it into place, so that a reader sees either the old or the new one.
fn write(path: &Path, encode: impl FnOnce(&mut dyn Write) -> serde_json::Result<()>) -> io::Result<()> {
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir)?;
    }
    // The name contains that of an object, and may be too long for a second extension.
    let staged = StagedFile::with_temporary_path(path, &path.with_extension("new"), FileMode::Private)?;
    let mut out = io::BufWriter::new(staged.file());
    encode(&mut out)?;
    out.into_inner().map_err(io::IntoInnerError::into_error)?;
    staged.commit(Durability::OldOrNew)
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::ConfigMap;

    #[test]
    fn copies_with_any_number_of_objects_are_read_back() {
        let object: Arc<dyn AnyObject> = Arc::new(ConfigMap::default());
        for count in 0..3 {
            let mut text = Vec::new();
            encode::<ConfigMap>(&vec![object.clone(); count], &mut text).unwrap();
            let objects = decode::<ConfigMap>(str::from_utf8(&text).unwrap()).unwrap();
            assert_eq!(objects.len(), count);
        }
    }
}
