//! Reads the data of one file for the archiver, without its holes.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;

use super::holes::Layout;
use super::session::Session;
use file_tree::{Control, Inode, Meter, invalid, named};

/// State that the files of a backup share.
pub(super) struct Reading {
    pub session: Arc<Session>,
    /// Files may change. Each is then read up to its size at the visit, or up to its end if that comes first.
    pub is_live: bool,
    /// The files that were read, if they have holes or have shrunk.
    pub layouts: Mutex<BTreeMap<PathBuf, Layout>>,
}

impl Reading {
    /// Opens a file, and waits while Linux breaks a lease on it.
    pub fn open(&self, inode: &Inode) -> io::Result<File> {
        let check = |_| self.session.conclude(Ok(()));
        Meter::new(Control { check: &check, ..Control::UNLIMITED }).wait_for(|| inode.reader())
    }
}

/// Content of a file, which is opened at the first read.
pub(super) struct Content {
    reading: Arc<Reading>,
    path: PathBuf,
    inode: Arc<Inode>,
    file: Option<File>,
    layout: Layout,
    /// Position in the file, which the progress includes, and the number of holes before it.
    offset: u64,
    passed_holes: usize,
}

impl Content {
    pub fn new(reading: Arc<Reading>, path: PathBuf, inode: Arc<Inode>, layout: Layout) -> Content {
        Content { reading, path, inode, file: None, layout, offset: 0, passed_holes: 0 }
    }

    fn read_file(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if let Some(hole) = self.layout.holes.get(self.passed_holes).filter(|hole| hole.start == self.offset)
        {
            self.advance_to(hole.end);
            self.passed_holes += 1;
        }
        let end = self.layout.holes.get(self.passed_holes).map_or(self.layout.size, |hole| hole.start);
        let wanted = (end - self.offset).min(buffer.len() as u64) as usize;
        let file = self.file.take().map_or_else(|| self.reading.open(&self.inode), Ok)?;
        let file = self.file.insert(file);
        let count = file.read_at(&mut buffer[..wanted], self.offset)?;
        if count == 0 && !buffer.is_empty() {
            if !self.reading.is_live && (wanted > 0 || file.metadata()?.len() != self.layout.size) {
                return Err(invalid("the file has changed during the backup"));
            }
            self.record_layout();
        }
        self.advance_to(self.offset + count as u64);
        Ok(count)
    }

    /// Ends the file at the present position.
    fn record_layout(&mut self) {
        let mut holes = std::mem::take(&mut self.layout.holes);
        holes.truncate(self.passed_holes);
        if !holes.is_empty() || self.offset < self.layout.size {
            self.reading.layouts.lock().insert(self.path.clone(), Layout { size: self.offset, holes });
        }
        self.layout.size = self.offset;
    }

    fn advance_to(&mut self, offset: u64) {
        self.reading.session.progress.lock().done_bytes += offset - self.offset;
        self.offset = offset;
    }
}

impl Read for Content {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.read_file(buffer).map_err(|error| named(self.path.as_os_str(), error));
        // A cancellation may have the kind `Interrupted`, after which a reader would try again.
        self.reading.session.conclude(count).map_err(io::Error::other)
    }
}

impl Drop for Content {
    fn drop(&mut self) {
        self.advance_to(self.layout.size);
    }
}
