//! Runs passes, and compares trees without the code under test.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::{fs, io};

use rustix::time::{ClockId, clock_gettime};

use crate::tree::local::mirror_source;
use crate::tree::source::Source;
use crate::tree::stream::send_source;
use crate::tree::{Control, Mirrored, Pass, Progress, receive};

pub(super) struct Fixture {
    pub dir: tempfile::TempDir,
    pub from: PathBuf,
    pub stage: PathBuf,
    pub is_remote: bool,
}

impl Fixture {
    pub fn new(is_remote: bool) -> Fixture {
        // A sync of a shared disk can take seconds.
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let from = dir.path().join("from");
        fs::create_dir(&from).unwrap();
        Fixture { from, stage: dir.path().join("stage"), dir, is_remote }
    }

    pub fn both() -> [Fixture; 2] {
        [false, true].map(Fixture::new)
    }

    /// Returns a source whose files settle at the next tick of the clock.
    pub fn source(&self, pass: Pass) -> Source {
        let mut source = Source::open(&self.from, pass).unwrap();
        let now = clock_gettime(ClockId::RealtimeCoarse);
        source.stamper.settled_before = (pass == Pass::Live).then_some((now.tv_sec, now.tv_nsec));
        source
    }

    /// `control` applies to the writing side.
    pub fn run(&self, source: Source, control: Control<'_>) -> io::Result<Mirrored> {
        if !self.is_remote {
            return mirror_source(source, &self.stage, control);
        }
        let (near, far) = UnixStream::pair().unwrap();
        let pass = source.pass;
        std::thread::scope(|scope| {
            scope.spawn(move || send_source(Ok(source), far, Control::UNLIMITED));
            receive(near, &self.stage, pass, control)
        })
    }

    pub fn live(&self) -> Progress {
        wait_for_tick();
        self.run(self.source(Pass::Live), Control::UNLIMITED).unwrap().progress
    }

    /// Finishes the mirror, and compares it with its source.
    pub fn verify(&self) -> Progress {
        let mirrored = self.run(self.source(Pass::Exact), Control::UNLIMITED).unwrap();
        let progress = mirrored.progress;
        assert_same(&self.from, &mirrored.finish().unwrap());
        progress
    }
}

/// Waits until the clock of timestamps has passed all earlier changes.
pub(crate) fn wait_for_tick() {
    let start = clock_gettime(ClockId::Realtime);
    test_support::wait::until("a tick of the clock", || clock_gettime(ClockId::RealtimeCoarse) > start);
}

/// Returns `top` and everything below it, sorted.
pub(crate) fn paths(top: &Path) -> Vec<PathBuf> {
    let mut all = vec![top.to_owned()];
    if top.symlink_metadata().unwrap().is_dir() {
        all.extend(fs::read_dir(top).unwrap().flat_map(|entry| paths(&entry.unwrap().path())));
    }
    all.sort();
    all
}

pub(crate) fn assert_same(from: &Path, to: &Path) {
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
