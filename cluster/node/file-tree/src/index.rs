//! Stamps of the files in a stage.
//!
//! The index is on disk only between a successful pass and the next one, and is valid only in the epoch that wrote it. So it
//! needs no sync, and never describes data that an error, a kill or a power cut has damaged.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::Path;

use super::source::FileId;
use super::stamp::{Stamp, epoch};

/// Maximum number of records, of about 32 bytes each. Further files are compared by content in every pass.
const MAX_RECORDS: usize = 3_000_000;

#[derive(Default)]
pub(super) struct Index(BTreeMap<u64, Stamp>);

impl Index {
    /// Reads and removes the file: the epoch, then pairs of key and stamp.
    pub fn take(path: &Path) -> io::Result<Index> {
        let mut index = Index::default();
        let file = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(index),
            other => other?,
        };
        fs::remove_file(path)?;
        let numbers = file.metadata()?.len() / 8;
        let mut file = BufReader::new(file);
        let mut next = || {
            let mut bytes = [0; 8];
            file.read_exact(&mut bytes).map(|()| u64::from_le_bytes(bytes))
        };
        if numbers > 0 && next()? == epoch()? {
            for _ in 0..(numbers - 1) / 2 {
                index.0.insert(next()?, Stamp(next()?));
            }
        }
        Ok(index)
    }

    /// Writes the settled stamps. The others only spare their own pass from reading a file once for each hard link.
    pub fn save(&self, path: &Path) -> io::Result<()> {
        let mut file = BufWriter::new(File::create_new(path)?);
        file.write_all(&epoch()?.to_le_bytes())?;
        for (key, stamp) in self.0.iter().filter(|(_, stamp)| stamp.is_settled()) {
            file.write_all(&key.to_le_bytes())?;
            file.write_all(&stamp.0.to_le_bytes())?;
        }
        file.flush()
    }

    pub fn contains(&self, id: FileId, stamp: Stamp) -> bool {
        self.0.get(&key(id)).is_some_and(|known| known.matches(stamp))
    }

    pub fn insert(&mut self, id: FileId, stamp: Stamp) {
        if self.0.insert(key(id), stamp).is_none() && self.0.len() > MAX_RECORDS {
            self.0.remove(&key(id));
        }
    }
}

/// Files with the same key only displace each other, because a stamp covers the whole identity.
fn key(id: FileId) -> u64 {
    id.inode ^ id.device.reverse_bits()
}
