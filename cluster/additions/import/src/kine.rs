//! Reads the SQLite database of k3s. Its table `kine` has a row for each change since the last compaction; the ID of the
//! row is the revision.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;

use anyhow::{Context, Result, bail};

use super::row::{PREFIX, Row, Rows};
use super::sqlite::Database;

/// Reads the newest value of each key.
///
/// # Errors
/// The file is damaged, or is not a database of k3s.
pub fn read(file: File, path: &Path) -> Result<Rows> {
    let database = Database::open(file, path)?;
    let mut newest = BTreeMap::new();
    let mut newest_revision = 0;
    database.for_each("kine", &mut |id, cells| {
        let [_, name, created, deleted, create_revision, _, _, value, ..] = cells else {
            bail!("the table kine has other columns than k3s creates");
        };
        let revision = id.unsigned_abs();
        newest_revision = revision.max(newest_revision);
        if !name.bytes().starts_with(PREFIX.as_bytes()) {
            return Ok(());
        }
        let key = String::from_utf8(name.bytes().to_vec()).context("a key is damaged")?;
        if deleted.integer() != 0 {
            newest.remove(&key);
            return Ok(());
        }
        let create_revision = match created.integer() {
            0 => create_revision.integer().unsigned_abs(),
            _ => revision,
        };
        let value = value.bytes().to_vec();
        newest.insert(key.clone(), Row { key, value, revision, create_revision });
        Ok(())
    })?;
    Ok(Rows { rows: newest.into_values().collect(), revision: newest_revision, verified: false })
}
