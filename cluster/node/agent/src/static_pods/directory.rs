//! Directory of static pod manifests: read again whenever one of its files changes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use rustix::fs::inotify::WatchFlags;
use tokio::sync::watch;

use super::manifest;
use crate::common::inotify::Watch;
use crate::pod::spec;

/// Larger files are ignored.
const MAX_BYTES: u64 = 10 << 20;
/// Delay before a directory that cannot be read or watched is tried again.
const RETRY: Duration = Duration::from_secs(5);
/// Delay after a change, because editors write a file in several steps.
const SETTLE: Duration = Duration::from_millis(50);

/// Pods of the manifest directory; `None` until it is first read.
pub type StaticPods = Option<Vec<Arc<Pod>>>;

/// Keeps `pods` up to date with the manifests in `dir`. Without a directory there are no static pods. Never returns.
pub async fn follow(dir: Option<PathBuf>, node: String, pods: watch::Sender<StaticPods>) {
    let Some(dir) = dir else {
        pods.send_replace(Some(Vec::new()));
        return std::future::pending().await;
    };
    loop {
        let changes = WatchFlags::CLOSE_WRITE
            | WatchFlags::CREATE
            | WatchFlags::DELETE
            | WatchFlags::MOVE
            | WatchFlags::DELETE_SELF
            | WatchFlags::MOVE_SELF;
        let watch = fs::create_dir_all(&dir).and_then(|()| Watch::new(&[(dir.as_path(), changes)]));
        let outcome = match &watch {
            Ok(watch) => read_changes(watch, &dir, &node, &pods).await,
            Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
        };
        if let Err(error) = outcome {
            tracing::warn!(dir = %dir.display(), %error, "static pod manifests cannot be read");
        }
        // The node's other pods wait for the first list, even if it is empty.
        pods.send_if_modified(|p| p.is_none() && p.replace(Vec::new()).is_none());
        tokio::time::sleep(RETRY).await;
    }
}

async fn read_changes(
    watch: &Watch,
    dir: &Path,
    node: &str,
    pods: &watch::Sender<StaticPods>,
) -> io::Result<()> {
    loop {
        let listed = read(dir, node, pods.borrow().as_deref().unwrap_or_default())?;
        pods.send_replace(Some(listed));
        watch.changed().await?;
        tokio::time::sleep(SETTLE).await;
    }
}

/// Pods described by the manifests in `dir`; none if the directory does not exist. Blocking.
pub fn read_now(dir: &Path, node: &str) -> io::Result<Vec<Arc<Pod>>> {
    match read(dir, node, &[]) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        pods => pods,
    }
}

/// Reads all manifests, in the order of their file names. An unchanged pod keeps its value from `known`; invalid files
/// are skipped.
fn read(dir: &Path, node: &str, known: &[Arc<Pod>]) -> io::Result<Vec<Arc<Pod>>> {
    let mut files: Vec<PathBuf> =
        fs::read_dir(dir)?.map(|e| e.map(|e| e.path())).collect::<Result<_, _>>()?;
    files.retain(|path| path.file_name().is_some_and(|n| !n.as_encoded_bytes().starts_with(b".")));
    files.sort();
    let mut all: BTreeMap<(String, String), Arc<Pod>> = BTreeMap::new();
    for path in files.iter().filter(|path| path.is_file()) {
        match read_one(path, node) {
            Ok(pod) => {
                let same = known.iter().find(|k| spec::uid(k) == spec::uid(&pod)).cloned();
                let key = (spec::namespace(&pod).to_owned(), spec::name(&pod).to_owned());
                if all.insert(key, same.unwrap_or_else(|| Arc::new(pod))).is_some() {
                    tracing::warn!(file = %path.display(), "duplicate name of a static pod");
                }
            }
            Err(error) => tracing::error!(file = %path.display(), %error, "invalid static pod manifest"),
        }
    }
    Ok(all.into_values().collect())
}

fn read_one(path: &Path, node: &str) -> Result<Pod, String> {
    let length = fs::metadata(path).map_err(|e| e.to_string())?.len();
    if length > MAX_BYTES {
        return Err(format!("file of {length} bytes exceeds the limit of {MAX_BYTES} bytes"));
    }
    let bytes = fs::read(path).map_err(|e| e.to_string())?;
    manifest::parse(&bytes, path, node, Timestamp::now()).map_err(|e| e.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(dir: &Path, file: &str, name: &str) {
        let text = format!(
            "{{\"apiVersion\": \"v1\", \"kind\": \"Pod\", \"metadata\": {{\"name\": \"{name}\"}}, \
             \"spec\": {{\"containers\": [{{\"name\": \"a\", \"image\": \"i\"}}]}}}}"
        );
        // Written atomically, by a rename.
        fs::write(dir.join(".new"), text).unwrap();
        fs::rename(dir.join(".new"), dir.join(file)).unwrap();
    }

    #[tokio::test]
    async fn changes_of_the_directory_are_followed() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("manifests");
        let (tx, mut rx) = watch::channel(None);
        let following = tokio::spawn(follow(Some(dir.clone()), "n".to_owned(), tx));
        let names = |pods: &StaticPods| -> Option<Vec<String>> {
            Some(pods.as_ref()?.iter().map(|p| spec::name(p).to_owned()).collect())
        };
        let mut until = async |expected: &[&str]| {
            let is_so = |l: &StaticPods| names(l).is_some_and(|n| n == expected);
            let waited = tokio::time::timeout(Duration::from_secs(60), rx.wait_for(is_so)).await;
            waited.expect("timeout").expect("watcher ended").clone().unwrap()
        };
        until(&[]).await;
        write(&dir, "b.json", "b");
        let first = until(&["b-n"]).await;
        write(&dir, "a.yaml", "a");
        fs::write(dir.join("broken.yaml"), "{").unwrap();
        let second = until(&["a-n", "b-n"]).await;
        assert!(Arc::ptr_eq(&first[0], &second[1]), "an unchanged pod keeps its value");
        fs::remove_file(dir.join("b.json")).unwrap();
        until(&["a-n"]).await;
        following.abort();
    }
}
