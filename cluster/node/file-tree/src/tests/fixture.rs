//! Runs passes.

use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::{fs, io};

use rustix::time::{ClockId, clock_gettime};
use test_support::trees::{assert_same, wait_for_tick};

use crate::local::mirror_source;
use crate::source::Source;
use crate::stream::send_source;
use crate::{Control, Mirrored, Pass, Progress, receive};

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
