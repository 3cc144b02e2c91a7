//! Import of clusters of kubeadm and k3s: reads their database, and creates the store of a new cluster with their objects.
//!
//! Invariants:
//! - The old files are only read.
//! - No object is dropped silently: each one is either in the new cluster or in the [`Report`].
//! - Everything is read and converted before anything is written.
//!
//! Map, in the order of processing:
//! - `row`: keys and values of the old cluster; `etcd`, with `bbolt`, and `kine`, with `sqlite`, read them from its file
//! - `decrypt`: values that the old API server encrypted
//! - `rules`: excluded objects and old API versions; `definition`: CustomResourceDefinitions; `objects`: conversion to the
//!   objects of the new cluster
//! - `on_read`: fields that kube-apiserver derives when it reads old objects; `k3s`: finalizers of its controllers
//! - `report`: excluded and unreadable objects
//! - `export`: the other direction

#![forbid(unsafe_code)]

mod bbolt;
mod decrypt;
mod definition;
mod etcd;
pub mod export;
mod k3s;
mod kine;
mod networks;
mod objects;
mod on_read;
mod report;
mod row;
mod rules;
mod sqlite;

pub use self::decrypt::OldKeys;
pub use self::export::{Exported, export, is_object_key};
pub use self::networks::Networks;
pub use self::objects::{Imported, convert, convert_for_copy, decode_readable};
pub use self::report::Report;
pub use self::row::{Row, Rows};

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Result, bail};
use registry::encryption::encrypt_new_cluster;
use store::MemberId;
use store::files::offline::{self, ImportedObject};

/// Reads a database of etcd or k3s. Its first bytes show which of them it is.
///
/// # Errors
/// The file is truncated, damaged, or of another kind.
pub fn read(path: &Path) -> Result<Rows> {
    let file = File::open(path)?;
    let start = first_bytes(&file);
    if sqlite::is_sqlite(&start) {
        return kine::read(file, path);
    }
    if bbolt::is_bbolt(&start) {
        return etcd::read(file);
    }
    bail!(
        "it is neither a database of etcd nor one of SQLite. Give a file of `etcdctl snapshot save`, `member/snap/db` of \
         etcd, or `state.db` of k3s"
    )
}

/// Returns whether a file begins like a database of etcd or k3s.
pub fn is_database(path: &Path) -> bool {
    let start = path.is_file().then(|| File::open(path).ok()).flatten().map(|file| first_bytes(&file));
    start.is_some_and(|start| sqlite::is_sqlite(&start) || bbolt::is_bbolt(&start))
}

fn first_bytes(file: &File) -> [u8; 32] {
    let mut start = [0; 32];
    // A shorter file has neither format.
    drop(file.read_exact_at(&mut start, 0));
    start
}

/// Encrypts the Secrets and creates the store of the new cluster's first member, `id`. `pki` is the directory with the keys
/// of the new cluster. Returns the number of objects.
///
/// # Errors
/// A file cannot be written, or the store exists.
pub fn write(imported: Imported, pki: &Path, into: &Path, id: MemberId, now_ms: u64) -> Result<usize> {
    let Imported { objects, revision, newest_ms, .. } = imported;
    let count = objects.len();
    let (revisions, puts): (Vec<_>, Vec<_>) =
        objects.into_iter().map(|object| ((object.revision, object.create_revision), object.put)).unzip();
    let keys = pki::Pki::load(pki)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let puts = runtime.block_on(encrypt_new_cluster(&keys, pki, puts))?;
    // The keyring follows the objects.
    let revisions = revisions.into_iter().chain(std::iter::repeat((revision, revision)));
    let objects = puts.into_iter().zip(revisions).map(|(put, (revision, create_revision))| ImportedObject {
        put,
        revision,
        create_revision,
    });
    offline::import(objects, revision, newest_ms, into, id, now_ms)?;
    Ok(count)
}
