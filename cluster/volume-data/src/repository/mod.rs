//! Backups of a tree in a repository of restic, through `rustic_core`. All functions block.
//!
//! Invariants:
//! - A snapshot is stored last, and only if it has every file, and the repository has all of its data.
//! - A restore succeeds only with every file, attribute and checksum. No snapshot makes it write outside of its stage.
//! - Backups only add files. An operation that is interrupted at any point damages no snapshot.
//!
//! There are no locks: the caller runs [`Repository::prune`] alone.
//!
//! Files are cut into chunks at fixed offsets, which suits databases and logs; after an insertion, the rest of a file is
//! sent again. The format has no holes, so a backup reads them as zeros, and a restore turns all zero blocks into holes.
//! Access times are not kept. Memory grows with the number of chunks, and with the largest directory, which is one blob.
//!
//! Files:
//! - `files`: the storage; `session`: one operation, with its threads and its first error; `cache`: ranges of packs
//! - `key`: key files; `node`: attributes in restic's form
//! - `backup`: creates snapshots; `source`: reads the tree for them
//! - `stored`: checked access to snapshots; `restore`: creates a tree; `download`: fills its files
//! - `indexes`: checks and repairs of indexes, and pruning

mod backup;
mod cache;
mod download;
mod files;
mod indexes;
mod key;
mod node;
mod restore;
mod session;
mod source;
mod stored;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use backup::Saved;
pub use files::Files;
use rustic_core::repofile::{Chunker, ConfigFile, MasterKey};
use rustic_core::{Credentials, Id, KeyOptions};
use session::{IntoIo, Session, checksum};
use stored::Stored;

use crate::tree::Control;
pub use crate::tree::Original;

/// A backup holds about six packs in memory.
const DATA_PACK_BYTES: u32 = 8 << 20;
/// Packs of directories are read whole.
const TREE_PACK_BYTES: u32 = 512 << 10;
/// restic requires an irreducible polynomial. Chunks of a fixed size do not use it.
const POLYNOMIAL: u64 = 0x003d_a335_8b4d_c173;

/// An open repository.
pub struct Repository {
    files: Arc<dyn Files>,
    credentials: Credentials,
}

impl Repository {
    /// Creates a repository in an empty storage. The password must be random, because it is not stretched.
    pub fn create(files: Arc<dyn Files>, password: &str) -> io::Result<Repository> {
        if !files.list("config")?.is_empty() || !files.list("keys")?.is_empty() {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, "the repository has files already"));
        }
        let master = MasterKey::new();
        let key_file = key::file(&master, password)?;
        files.add("keys", checksum(&key_file).to_hex().as_str(), key_file)?;
        let config = ConfigFile {
            // The other chunker computes its tables again for each file.
            chunker: Some(Chunker::FixedSize),
            chunk_size: Some(node::CHUNK_BYTES),
            compression: Some(1),
            datapack_size_limit: Some(DATA_PACK_BYTES),
            treepack_size_limit: Some(TREE_PACK_BYTES),
            extra_verify: Some(false),
            ..ConfigFile::new(2, Id::random().into(), POLYNOMIAL)
        };
        let credentials = Credentials::Masterkey(master);
        let session = Session::new(files.clone(), credentials.clone());
        session.connect()?.init_with_config(&credentials, &KeyOptions::default(), config).into_io()?;
        Repository::open(files, password)
    }

    /// Opens a repository, and checks the password.
    pub fn open(files: Arc<dyn Files>, password: &str) -> io::Result<Repository> {
        let session = Session::new(files.clone(), Credentials::password(password));
        let key = session.conclude(session.open())?.key();
        Ok(Repository { files, credentials: Credentials::Masterkey(key) })
    }

    /// Stores a snapshot of `tree`, which must not change meanwhile. If it is a copy of `original`, files that are unchanged
    /// since the previous backup of this process are not read. The packs of an interrupted backup are used.
    pub fn back_up(
        &self,
        tree: &Path,
        original: Option<Original>,
        control: Control<'_>,
    ) -> io::Result<Saved> {
        self.session().supervise(control, |session| backup::run(session, tree, original))
    }

    /// Restores a snapshot in `stage`, a private directory, and returns the complete tree. The caller syncs and renames it,
    /// and removes the stage. After a failure, a call with the same stage downloads only the missing chunks.
    pub fn restore(&self, snapshot: &str, stage: &Path, control: Control<'_>) -> io::Result<PathBuf> {
        let session = self.session();
        let stored = session.supervise(control, Stored::load)?;
        session.conclude(restore::run(&stored, snapshot, stage, control))
    }

    /// Reads all directories of a snapshot, and checks that the packs with its content exist.
    pub fn verify(&self, snapshot: &str) -> io::Result<()> {
        self.session().supervise(Control::UNLIMITED, |session| {
            let stored = Stored::load(session)?;
            stored.verify(stored.snapshot(snapshot)?.0)
        })
    }

    /// Fails if a new index redefines a blob or a pack of an earlier one. `is_earlier` gets the IDs of indexes.
    pub fn verify_indexes(&self, is_earlier: &dyn Fn(&str) -> bool) -> io::Result<()> {
        let session = self.session();
        session.conclude(indexes::verify(&session.open()?, is_earlier))
    }

    /// Returns the IDs of all snapshots.
    pub fn snapshots(&self) -> io::Result<Vec<String>> {
        Ok(self.files.list("snapshots")?.into_iter().map(|(id, _)| id).collect())
    }

    /// Deletes a snapshot, without its data.
    pub fn forget(&self, snapshot: &str) -> io::Result<()> {
        self.files.remove("snapshots", snapshot.parse::<Id>().into_io()?.to_hex().as_str())
    }

    /// Deletes unused data. It fails if a snapshot lacks data, which the next backup then stores again if it has it.
    /// `rustic_core` can panic here on a damaged repository, so a server calls this in a process of its own.
    pub fn prune(&self) -> io::Result<()> {
        self.session().supervise(Control::UNLIMITED, indexes::prune)
    }

    fn session(&self) -> Arc<Session> {
        Session::new(self.files.clone(), self.credentials.clone())
    }
}
