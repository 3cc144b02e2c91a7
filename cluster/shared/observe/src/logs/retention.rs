//! Keeps the logs of removed pods and containers in `BASE/.retained`, which has the layout of `BASE`. Log collectors do not look
//! there. Blocking.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use super::results::Labels;

const LABELS_FILE: &str = "labels.json";
/// Disk space that a file takes at least, with its share of the directories, in bytes.
const MIN_FILE_BYTES: u64 = 16 << 10;

/// Limits of the retained logs of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// 0: logs are removed with their containers.
    pub max_bytes: u64,
    /// Counted from the last line of a file.
    pub max_age: Duration,
}

impl Retention {
    pub const DEFAULT: Self = Self { max_bytes: 512 << 20, max_age: Duration::from_secs(7 * 86_400) };
    pub const NONE: Self = Self { max_bytes: 0, max_age: Duration::ZERO };

    /// Removes retained files, the oldest first, until they are within the limits. Returns their number.
    pub fn enforce(&self, base: &Path, now: SystemTime) -> io::Result<usize> {
        let pods = entries(&dir(base))?;
        let mut files = Vec::new();
        for pod in &pods {
            for path in log_files(&pod.path())? {
                let metadata = fs::symlink_metadata(&path)?;
                files.push((metadata.modified()?, metadata.len().max(MIN_FILE_BYTES), path));
            }
        }
        files.sort_unstable();
        let mut bytes = files.iter().map(|(_, bytes, _)| bytes).sum::<u64>();
        let mut removed = 0;
        for (modified, size, path) in files {
            if bytes <= self.max_bytes && now.duration_since(modified).unwrap_or_default() <= self.max_age {
                break;
            }
            fs::remove_file(path)?;
            (bytes, removed) = (bytes - size, removed + 1);
        }
        for pod in pods {
            if log_files(&pod.path())?.is_empty() {
                fs::remove_dir_all(pod.path())?;
            }
        }
        Ok(removed)
    }
}

/// Moves the log files of a pod that `is_selected` to the retained ones. Empty files stay.
pub fn retain(
    base: &Path,
    pod_dir: &Path,
    labels: Option<&Labels>,
    is_selected: impl Fn(&Path) -> bool,
) -> io::Result<()> {
    let target = dir(base).join(pod_dir.file_name().unwrap_or_default());
    for path in log_files(pod_dir)?.iter().filter(|path| is_selected(path)) {
        let moved = target.join(path.strip_prefix(pod_dir).map_err(io::Error::other)?);
        if fs::symlink_metadata(path)?.len() > 0 {
            moved.parent().map_or(Ok(()), fs::create_dir_all)?;
            fs::rename(path, moved)?;
        }
    }
    match labels {
        Some(labels) if target.exists() => fs::write(target.join(LABELS_FILE), serde_json::to_vec(labels)?),
        _ => Ok(()),
    }
}

pub(super) fn dir(base: &Path) -> PathBuf {
    base.join(".retained")
}

/// Returns the labels of a retained pod; none if it was deleted while its agent was down.
pub(super) fn labels(pod_dir: &Path) -> Labels {
    fs::read(pod_dir.join(LABELS_FILE))
        .ok()
        .and_then(|bytes| serde_json::from_slice(&bytes).ok())
        .unwrap_or_default()
}

/// Returns the entries of a directory; none if it does not exist.
pub(super) fn entries(dir: &Path) -> io::Result<Vec<fs::DirEntry>> {
    match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.collect(),
    }
}

/// Returns the files in the directories of a pod's containers. Links are not followed.
fn log_files(pod_dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for container in entries(pod_dir)? {
        if container.file_type()?.is_dir() {
            let regular = entries(&container.path())?
                .into_iter()
                .filter(|file| file.file_type().is_ok_and(|t| t.is_file()));
            files.extend(regular.map(|file| file.path()));
        }
    }
    Ok(files)
}
