//! Copies on disk of the tokens and local claims of pods, for `--start-pods-offline`. `sources` keeps its copies of
//! ConfigMaps and Secrets beside them.
//!
//! Invariants:
//! - Without the option, no copy is written or read, and those of an earlier agent are removed.
//! - A copy is the last answer of a server for the same pod. It is used only in place of a missing answer, and a refusal
//!   removes it.
//! - Copies never decide that a pod may run: the holds of `fencer` come before the set-up of volumes.
//!
//! | file in `offline`, with mode 0600 | removed |
//! |---|---|
//! | `.objects/NAMESPACE_secret_NAME.json` | about 5 s after the last pod that names it is gone |
//! | `.objects/NAMESPACE_configmap_NAME.json` | after about 35 s |
//! | `.objects/clustertrustbundles.json` | after about 5 s |
//! | `POD_UID/tokens.json`, `POD_UID/claim-VOLUME.json` | when the pod ends |
//!
//! The copy of a deleted ConfigMap or Secret is emptied.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use base::atomic_file::{self, Durability, FileMode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::sleep;

use crate::common::blocking;
use crate::contact::ContactRecord;

/// A node is online if its last acknowledged heartbeat is younger than the first, and offline if it is older than the second.
const ONLINE_SILENCE: Duration = Duration::from_secs(5);
const OFFLINE_SILENCE: Duration = Duration::from_secs(12);
/// Time that a request gets even on a node that is offline.
const PATIENCE: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Error of a request whose answer has a copy.
pub trait RequestFailure {
    fn api_error(&self) -> Option<&kube::Error>;

    /// Returns whether no server has decided about the request.
    fn is_unanswered(&self) -> bool {
        match self.api_error() {
            Some(kube::Error::Api(status)) => matches!(status.code, 401 | 429 | 500..),
            other => other.is_some(),
        }
    }
}

/// A value with its origin.
#[derive(Debug, PartialEq, Eq)]
pub enum Fetched<T> {
    Answer(T),
    Copy(T),
}

/// The copies of all pods.
#[derive(Clone)]
pub struct OfflineCopies {
    /// `None` without the option.
    dir: Option<PathBuf>,
    record: Arc<ContactRecord>,
}

impl OfflineCopies {
    /// Creates the private directory `dir`, or removes it. Blocking.
    pub fn open(dir: PathBuf, is_enabled: bool, record: Arc<ContactRecord>) -> io::Result<Self> {
        if is_enabled {
            fs::create_dir_all(&dir)?;
            fs::set_permissions(&dir, fs::Permissions::from_mode(0o700))?;
        } else if let Err(error) = fs::remove_dir_all(&dir)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::error!(dir = %dir.display(), %error, "copies of Secrets and tokens not removed: remove the directory");
        }
        Ok(OfflineCopies { dir: is_enabled.then_some(dir), record })
    }

    pub fn is_enabled(&self) -> bool {
        self.dir.is_some()
    }

    /// Returns the directory for copies of ConfigMaps and Secrets: `in_memory`, or with the option one of the same name on
    /// disk, to which the copies are moved. Blocking.
    pub fn take_over(&self, in_memory: PathBuf) -> PathBuf {
        let Some(dir) = &self.dir else { return in_memory };
        let on_disk = dir.join(in_memory.file_name().unwrap_or_default());
        for entry in fs::read_dir(&in_memory).into_iter().flatten().flatten() {
            let copied =
                fs::read(entry.path()).and_then(|bytes| store(&on_disk.join(entry.file_name()), Some(bytes)));
            if let Err(error) = copied.and(fs::remove_file(entry.path())) {
                tracing::warn!(%error, "copy of a ConfigMap or Secret not moved to the disk");
            }
        }
        on_disk
    }

    /// Returns whether the option is set and no server answers. Waits while that is uncertain, as after a start.
    pub async fn is_offline(&self) -> bool {
        while self.is_enabled() && (ONLINE_SILENCE..OFFLINE_SILENCE).contains(&self.record.silence()) {
            sleep(POLL_INTERVAL).await;
        }
        self.is_enabled() && self.record.silence() >= OFFLINE_SILENCE
    }

    /// Returns the answer to `request`, or without one the copy `name` of the pod `uid`. Keeps the answers that
    /// `is_kept` selects. A slow server is awaited for as long as it acknowledges heartbeats.
    pub async fn fetch<T: Serialize + DeserializeOwned, E: RequestFailure>(
        &self,
        uid: &str,
        name: &str,
        request: impl Future<Output = Result<T, E>>,
        is_kept: fn(&T) -> bool,
    ) -> Result<Fetched<T>, E> {
        let Some(dir) = &self.dir else { return request.await.map(Fetched::Answer) };
        let path = dir.join(uid).join(format!("{name}.json"));
        let copy_once_offline = async {
            sleep(PATIENCE).await;
            while !self.is_offline().await {
                sleep(PATIENCE).await;
            }
            load::<T>(path.clone()).await
        };
        let result = tokio::select! {
            biased;
            result = request => result,
            Some(copy) = copy_once_offline => return Ok(Fetched::Copy(copy)),
        };
        if result.as_ref().is_err_and(E::is_unanswered) {
            return load(path).await.map(Fetched::Copy).map_or(result.map(Fetched::Answer), Ok);
        }
        let bytes = result.as_ref().ok().filter(|answer| is_kept(answer)).map(serde_json::to_vec).transpose();
        if let Err(error) = blocking::run(move || store(&path, bytes?)).await {
            tracing::warn!(uid, name, error, "copy not updated: the pod may need a server after a reboot");
        }
        result.map(Fetched::Answer)
    }
}

async fn load<T: DeserializeOwned>(path: PathBuf) -> Option<T> {
    // The message of a parser could quote a token.
    let parse = |bytes: Vec<u8>| {
        serde_json::from_slice::<T>(&bytes).or(Err(io::Error::from(io::ErrorKind::InvalidData)))
    };
    match tokio::fs::read(&path).await.and_then(parse) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(path = %path.display(), %error, "cannot read a copy: the pod waits for a server");
            None
        }
        read => read.ok(),
    }
}

/// Writes a copy unless it is unchanged, or removes it. Blocking.
fn store(path: &Path, bytes: Option<Vec<u8>>) -> io::Result<()> {
    if fs::read(path).ok() == bytes {
        return Ok(());
    }
    let Some(bytes) = bytes else { return fs::remove_file(path) };
    atomic_file::create_parents(path)?;
    atomic_file::write(path, bytes, FileMode::Private, Durability::Durable)
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use tokio::time::{Instant, timeout};

    use super::*;

    /// `None` is a refusal.
    struct Failure(Option<kube::Error>);

    impl RequestFailure for Failure {
        fn api_error(&self) -> Option<&kube::Error> {
            self.0.as_ref()
        }
    }

    #[derive(Clone, Copy, Debug)]
    enum Server {
        Slow,
        Refusing,
        Down,
        Hanging,
    }

    async fn respond(server: Server, record: &ContactRecord, value: u32) -> Result<u32, Failure> {
        match server {
            Server::Slow => {
                for _ in 0..30 {
                    record.acknowledged(Instant::now());
                    sleep(Duration::from_secs(1)).await;
                }
                Ok(value)
            }
            Server::Refusing => Err(Failure(None)),
            Server::Down => Err(Failure(Some(kube::Error::Service("connection refused".into())))),
            Server::Hanging => std::future::pending().await,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn seeded_outages_and_restarts_use_only_the_last_answer_for_the_same_pod() {
        for seed in 0..4 {
            let mut random = StdRng::seed_from_u64(seed);
            let temporary = tempfile::tempdir().unwrap();
            let dir = temporary.path().join("offline");
            let mut last = [None::<u32>; 2];
            for step in 0..50 {
                let is_enabled = random.random_bool(0.9);
                let copies = OfflineCopies::open(dir.clone(), is_enabled, Arc::default()).unwrap();
                if !is_enabled {
                    last = [None; 2];
                }
                let pod = random.random_range(0..2usize);
                let server = [Server::Slow, Server::Refusing, Server::Down, Server::Hanging]
                    [random.random_range(0..4usize)];
                let fetch =
                    copies.fetch(["a", "b"][pod], "value", respond(server, &copies.record, step), |_| true);
                let found = timeout(Duration::from_secs(60), fetch).await.ok().and_then(Result::ok);
                let (expected, kept) = match server {
                    Server::Slow => (Some(Fetched::Answer(step)), is_enabled.then_some(step)),
                    Server::Refusing => (None, None),
                    Server::Down | Server::Hanging => (last[pod].map(Fetched::Copy), last[pod]),
                };
                last[pod] = kept;
                assert_eq!(
                    (found, dir.exists()),
                    (expected, is_enabled),
                    "seed {seed}, step {step}: {server:?}"
                );
            }
        }
    }
}
