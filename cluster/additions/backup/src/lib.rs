//! Backups of the cluster: everything that a new cluster needs to continue in place of this one.
//!
//! A backup is one file: a snapshot of the store, and the keys of the cluster, without which encrypted Secrets cannot
//! be read and no node or client would trust the new servers.
//!
//! # Invariants
//! - The server that leads the store makes the backups. The others know the result from the record in the API.
//! - A backup appears under its name after it was written to the disk or the bucket, read back and compared. Only then
//!   are expired ones deleted.
//! - Without a public key, keys are written only to the data directory of the server, which has them already. The caller
//!   ensures this with [`requires_key`].
//! - A problem with backups never affects the server: disk space for the store stays free, and memory use does not
//!   depend on the size of the store.
//!
//! # Files, in layers: each imports only those above it
//! - `schedule.rs`: when a backup is due; `name.rs`: file names and retention; `contents.rs`: format
//! - `encryption.rs`: encryption for a public key
//! - `storage/`: directories and S3
//! - `reader.rs`, `writer.rs`: streams from and to a target
//! - `record.rs`: the public record and requests; `metrics.rs`
//! - `runner.rs`: makes the backups

mod contents;
mod encryption;
mod metrics;
mod name;
pub mod offline;
mod reader;
pub mod record;
mod runner;
mod schedule;
mod storage;
mod writer;

pub use contents::{Header, read_keys};
pub use encryption::{Encryptor, InvalidKey, PrivateKey, PublicKey, decrypt};
pub use name::{BackupName, CLUSTER_LENGTH};
pub use reader::{ReadError, Reader};
pub use runner::{Options, cluster_namespace, run};
pub use schedule::{Facts, InvalidSchedule, Schedule, next_backup};
pub use storage::{Content, InvalidTarget, Storage, StorageError, StoredFile, Target, Upload};

/// Returns true if backups in `target` must be encrypted: those outside of the server's data directory.
#[must_use]
pub fn requires_key(target: &Target, data_dir: &std::path::Path) -> bool {
    match target {
        Target::Directory(path) => {
            let data_dir = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
            // The data directory itself can contain `..`, for example `--data-dir ../server`.
            let relative = path.strip_prefix(&data_dir);
            !relative.is_ok_and(|path| path.components().all(|part| part.as_os_str() != ".."))
        }
        Target::S3(_) => true,
    }
}
