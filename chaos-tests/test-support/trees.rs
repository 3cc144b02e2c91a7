//! Compares directory trees without the code under test.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::time::{ClockId, clock_gettime};

/// Waits until the clock of timestamps has passed all earlier changes.
pub fn wait_for_tick() {
    let start = clock_gettime(ClockId::Realtime);
    crate::wait::until("a tick of the clock", || clock_gettime(ClockId::RealtimeCoarse) > start);
}

/// Returns `top` and everything below it, sorted.
pub fn paths(top: &Path) -> Vec<PathBuf> {
    let mut all = vec![top.to_owned()];
    if top.symlink_metadata().unwrap().is_dir() {
        all.extend(fs::read_dir(top).unwrap().flat_map(|entry| paths(&entry.unwrap().path())));
    }
    all.sort();
    all
}

pub fn assert_same(from: &Path, to: &Path) {
    assert_eq!(describe(from), describe(to));
    for (from, to) in paths(from).iter().zip(paths(to)) {
        if from.symlink_metadata().unwrap().is_file() {
            assert!(fs::read(from).unwrap() == fs::read(to).unwrap(), "{from:?}");
        }
    }
}

fn describe(top: &Path) -> Vec<String> {
    let mut first_names = BTreeMap::new();
    let mut lines = Vec::new();
    for path in paths(top) {
        let meta = path.symlink_metadata().unwrap();
        let name = path.strip_prefix(top).unwrap();
        let first = first_names.entry(meta.ino()).or_insert_with(|| name.to_owned());
        let links = (!meta.is_dir()).then_some(meta.nlink());
        let mut value = [0u8; 1];
        let xattr = rustix::fs::lgetxattr(&path, "user.a", &mut value).ok().map(|_| value);
        let attributes = (meta.mode(), meta.uid(), meta.gid(), meta.modified().unwrap(), xattr);
        lines.push(format!("{name:?} {first:?} {links:?} {attributes:?} {:?}", path.read_link().ok()));
    }
    lines
}
