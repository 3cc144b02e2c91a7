//! Reloading of configuration files when they change, without a restart.

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use prometheus::IntCounterVec;
use rustix::fs::inotify;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Interval of checks without a notification: some file systems do not send any.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
const EVENT_BUFFER_BYTES: usize = 4096;

/// Waits for changes of a file. Watches its directory, so that a replacement of the file is noticed, too.
pub struct FileWatcher(Option<AsyncFd<OwnedFd>>);

impl FileWatcher {
    pub fn new(file: &Path) -> Self {
        let watched = watch(file);
        if let Err(error) = &watched {
            tracing::warn!(file = %file.display(), %error, "cannot watch a file with inotify; polling it for changes");
        }
        Self(watched.ok())
    }

    /// Returns when the file may have changed, and at least once per [`POLL_INTERVAL`].
    pub async fn next(&mut self) {
        let Some(events) = &self.0 else { return tokio::time::sleep(POLL_INTERVAL).await };
        tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => {}
            ready = events.readable() => match ready {
                Ok(mut ready) => {
                    drain(events.get_ref());
                    ready.clear_ready();
                }
                Err(error) => {
                    tracing::warn!(%error, "inotify");
                    self.0 = None;
                }
            }
        }
    }
}

#[expect(deprecated, reason = "the descriptor is owned, and no other code replaces or closes it")]
fn watch(file: &Path) -> io::Result<AsyncFd<OwnedFd>> {
    let folder = match file.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        _ => Path::new("."),
    };
    let events = inotify::init(inotify::CreateFlags::NONBLOCK | inotify::CreateFlags::CLOEXEC)?;
    // Written, or moved here. A symbolic link that replaces another one counts as moved.
    let of_interest = inotify::WatchFlags::CLOSE_WRITE | inotify::WatchFlags::MOVED_TO;
    inotify::add_watch(&events, folder, of_interest)?;
    AsyncFd::with_interest(events, Interest::READABLE)
}

/// Discards the events: the file is read in any case.
fn drain(events: &OwnedFd) {
    let mut buffer = [0; EVENT_BUFFER_BYTES];
    while rustix::io::read(events, &mut buffer).is_ok_and(|read| read > 0) {}
}

/// Result of the last reload of a file.
pub struct ReloadStatus {
    /// Description of the file for logs and errors.
    what: &'static str,
    path: PathBuf,
    /// Last text that was read and does not have to be processed again.
    seen: String,
}

impl ReloadStatus {
    pub fn new(what: &'static str, path: &Path, text: &str) -> Self {
        Self { what, path: path.to_owned(), seen: text.to_owned() }
    }

    /// Returns the file's text if it has changed.
    pub fn changed(&self, count: &IntCounterVec) -> Option<String> {
        match std::fs::read(&self.path).map(base::config_file::to_text) {
            Ok(text) => Some(text).filter(|text| *text != self.seen),
            Err(error) => {
                let what = self.what;
                let path = self.path.display();
                tracing::error!(what, %path, %error, "cannot read a configuration file; the previous configuration stays in use");
                count.with_label_values(&["failure"]).inc();
                None
            }
        }
    }

    pub fn record_success(&mut self, text: String, count: &IntCounterVec) {
        tracing::info!(what = self.what, path = %self.path.display(), "reloaded a configuration file");
        count.with_label_values(&["success"]).inc();
        self.seen = text;
    }

    /// Logs a rejected change. `retry`: retry the same text at the next check, because it may be valid then.
    pub fn record_failure(&mut self, text: String, why: &str, retry: bool, count: &IntCounterVec) {
        let what = self.what;
        let path = self.path.display();
        tracing::error!(what, %path, why, "a changed configuration file is invalid; the previous configuration stays in use");
        count.with_label_values(&["failure"]).inc();
        if !retry {
            self.seen = text;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn written_and_replaced_files_are_detected() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("config.yaml");
        std::fs::write(&file, "a").unwrap();
        let count = IntCounterVec::new(prometheus::Opts::new("t", "t"), &["status"]).unwrap();
        let mut changes = FileWatcher::new(&file);
        let mut reloads = ReloadStatus::new("test", &file, "a");
        assert_eq!(reloads.changed(&count), None);
        let seen = async |changes: &mut FileWatcher| {
            let next = tokio::time::timeout(Duration::from_secs(30), changes.next());
            next.await.expect("a change within 30 s");
        };
        std::fs::write(&file, "b").unwrap();
        seen(&mut changes).await;
        assert_eq!(reloads.changed(&count).as_deref(), Some("b"));
        reloads.record_success("b".to_owned(), &count);
        std::fs::write(dir.path().join("next"), "c").unwrap();
        seen(&mut changes).await;
        std::fs::rename(dir.path().join("next"), &file).unwrap();
        seen(&mut changes).await;
        assert_eq!(reloads.changed(&count).as_deref(), Some("c"));
        reloads.record_failure("c".to_owned(), "bad", true, &count);
        assert!(reloads.changed(&count).is_some(), "looked at again");
        std::fs::remove_file(&file).unwrap();
        assert_eq!(reloads.changed(&count), None);
        assert_eq!(count.with_label_values(&["failure"]).get(), 2);
    }
}
