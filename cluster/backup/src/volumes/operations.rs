//! Creates, verifies and prunes a repository. These functions block, and run only in a worker.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use volume_data::repository::{Files, Repository};

use super::repository::{self, CONFIG, file_path};
use crate::storage::{Storage, Target};

#[derive(Serialize, Deserialize)]
pub(super) struct Order {
    pub target: String,
    /// Directory of the repository in the target.
    pub path: String,
    pub password: String,
    pub state_bytes: u64,
    pub operation: Operation,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Operation {
    Create,
    /// Checks that all data of the snapshot is stored, and that the run has not affected the files in `baseline`.
    Verify {
        snapshot: String,
        baseline: BTreeSet<String>,
    },
    /// Deletes the data that no snapshot uses.
    Prune,
}

/// Calls `permit` before each change of the target.
pub(super) fn execute(order: &Order, permit: fn() -> io::Result<()>) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let target: Target = order.target.parse().map_err(io::Error::other)?;
    let storage = runtime.block_on(async { target.open() }).map_err(io::Error::other)?.below(&order.path);
    let files =
        TargetFiles { storage, runtime: runtime.handle().clone(), state_bytes: order.state_bytes, permit };
    let files: Arc<dyn Files> = Arc::new(files);
    match &order.operation {
        Operation::Create => {
            // The keys are listed first: those of a disk that is mounted after the check must stay.
            let keys = files.list("keys")?;
            if !files.list(CONFIG)?.is_empty() || !files.list("data")?.is_empty() {
                return Err(io::Error::other(
                    "it has files already: restore its file `config`, or move it away",
                ));
            }
            // An interrupted creation leaves a key that the same password would open.
            keys.iter().try_for_each(|(id, _)| files.remove("keys", id))?;
            Repository::create(files, &order.password).map(drop)
        }
        Operation::Verify { snapshot, baseline } => {
            let repository = Repository::open(files, &order.password)?;
            repository.verify_indexes(&|id| baseline.contains(&file_path("index", id)))?;
            repository.verify(snapshot)
        }
        Operation::Prune => Repository::open(files, &order.password)?.prune(),
    }
}

struct TargetFiles {
    storage: Storage,
    runtime: Handle,
    state_bytes: u64,
    permit: fn() -> io::Result<()>,
}

impl Files for TargetFiles {
    fn list(&self, kind: &str) -> io::Result<Vec<(String, u64)>> {
        let files = self.runtime.block_on(repository::list(&self.storage, kind)).map_err(io::Error::other)?;
        // A disk that is not mounted looks like a repository whose data no snapshot uses.
        if files.is_empty() {
            (self.permit)()?;
        }
        Ok(files.into_iter().map(|file| (file.id, file.bytes)).collect())
    }

    fn read(&self, kind: &str, id: &str, range: Option<Range<u64>>) -> io::Result<Vec<u8>> {
        self.runtime.block_on(self.storage.get(&file_path(kind, id), range)).map_err(io::Error::other)
    }

    fn add(&self, kind: &str, id: &str, content: Vec<u8>) -> io::Result<()> {
        (self.permit)()?;
        self.runtime
            .block_on(self.storage.put(&file_path(kind, id), &content, self.state_bytes))
            .map_err(io::Error::other)
    }

    fn remove(&self, kind: &str, id: &str) -> io::Result<()> {
        (self.permit)()?;
        self.runtime.block_on(self.storage.delete(&file_path(kind, id))).map_err(io::Error::other)
    }
}
