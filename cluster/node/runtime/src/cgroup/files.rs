//! Reads the files of a cgroup with few system calls: a scrape reads thousands.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::str::FromStr;

use rustix::buffer::spare_capacity;
use rustix::fs::{Mode, OFlags};

/// The kernel fills a buffer of this size completely, unless the file ends.
const READ_BYTES: usize = 4096;

/// The directory of a cgroup in one hierarchy.
pub(super) struct Files(OwnedFd);

impl Files {
    /// Returns `None` if the cgroup does not exist.
    pub fn open(dir: &Path) -> Option<Files> {
        rustix::fs::open(dir, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
            .ok()
            .map(Files)
    }

    /// Reads a file that is not a list of processes; empty if it does not exist, as in a cgroup that is being removed.
    pub fn text(&self, name: &str) -> String {
        let mut bytes = Vec::new();
        if let Ok(file) = rustix::fs::openat(&self.0, name, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty()) {
            loop {
                bytes.reserve(READ_BYTES);
                if !matches!(rustix::io::read(&file, spare_capacity(&mut bytes)), Ok(READ_BYTES..)) {
                    break;
                }
            }
        }
        String::from_utf8(bytes).unwrap_or_default()
    }

    pub fn value<T: FromStr>(&self, name: &str) -> Option<T> {
        self.text(name).trim().parse().ok()
    }

    pub fn number(&self, name: &str) -> u64 {
        self.value(name).unwrap_or(0)
    }
}

/// Returns a number in a table with lines such as `anon 4096`.
pub(super) fn entry(table: &str, key: &str) -> u64 {
    let value = |line: &str| line.strip_prefix(key)?.strip_prefix(' ')?.trim().parse().ok();
    table.lines().find_map(value).unwrap_or(0)
}
