//! Reads an etcd database: a file of `etcdctl snapshot save`, or `member/snap/db` of a stopped member.
//!
//! The bucket `key` contains every revision since the last compaction. Its keys are revisions: eight bytes for the
//! transaction, `_`, eight bytes for the change within it, and `t` if the change is a deletion.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;

use anyhow::{Context, Result, ensure};
use prost::Message;
use sha2::{Digest, Sha256};

use super::bbolt::Database;
use super::row::{PREFIX, Row, Rows};

const HASH: u64 = 32;
/// The size of a database is a multiple of this. `etcdctl snapshot save` appends a SHA-256.
const UNIT: u64 = 512;
const DELETION: u8 = b't';

/// etcd's `mvccpb.KeyValue`.
#[derive(Clone, PartialEq, Message)]
struct KeyValue {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(int64, tag = "2")]
    create_revision: i64,
    #[prost(int64, tag = "3")]
    mod_revision: i64,
    #[prost(bytes = "vec", tag = "5")]
    value: Vec<u8>,
}

/// Reads the newest value of each key.
///
/// # Errors
/// The file is truncated or damaged.
pub fn read(mut file: File) -> Result<Rows> {
    let length = file.metadata()?.len();
    let has_hash = length % UNIT == HASH;
    ensure!(
        has_hash || length.is_multiple_of(UNIT),
        "it is truncated: {length} bytes are no complete snapshot. Copy it again"
    );
    let length = if has_hash { length - HASH } else { length };
    if has_hash {
        verify_hash(&mut file, length)?;
    }
    let database = Database::open(file, length)?;
    let mut newest = BTreeMap::new();
    let mut revision = 0;
    database.for_each(b"key", &mut |at, value| {
        let transaction = at.first_chunk().context("a revision is damaged")?;
        revision = revision.max(u64::from_be_bytes(*transaction));
        let found = KeyValue::decode(value).context("a value is damaged")?;
        if !found.key.starts_with(PREFIX.as_bytes()) {
            return Ok(());
        }
        let key = String::from_utf8(found.key).context("a key is damaged")?;
        if at.last() == Some(&DELETION) && at.len() > 17 {
            newest.remove(&key);
            return Ok(());
        }
        let [revision, create_revision] = [found.mod_revision, found.create_revision].map(i64::unsigned_abs);
        newest.insert(key.clone(), Row { key, value: found.value, revision, create_revision });
        Ok(())
    })?;
    Ok(Rows { rows: newest.into_values().collect(), revision, verified: has_hash })
}

/// Compares the hash at the end of the file with that of its first `length` bytes.
fn verify_hash(file: &mut File, length: u64) -> Result<()> {
    let mut hash = Sha256::new();
    let mut buffer = vec![0; 1 << 20];
    let mut content = Read::by_ref(file).take(length);
    loop {
        let read = content.read(&mut buffer)?;
        if read == 0 {
            break;
        }
        hash.update(&buffer[..read]);
    }
    let mut expected = [0; HASH as usize];
    file.read_exact(&mut expected)?;
    ensure!(
        <[u8; 32]>::from(hash.finalize()) == expected,
        "it is damaged: its SHA-256 does not match the one that `etcdctl snapshot save` added. Copy it again, or save \
         another snapshot"
    );
    Ok(())
}
