//! Watches files and directories for changes.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use tokio::io::unix::AsyncFd;

/// Wakes when one of its paths changes.
pub struct Watch(AsyncFd<OwnedFd>);

impl Watch {
    /// Watches each path for its kinds of changes. Must be called within a tokio runtime.
    pub fn new(paths: &[(&Path, WatchFlags)]) -> io::Result<Self> {
        let fd = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?;
        for (path, flags) in paths {
            inotify::add_watch(&fd, *path, *flags)?;
        }
        // SAFETY: an `OwnedFd` keeps its descriptor open, and never gives it away, until it is dropped.
        Ok(Watch(unsafe { AsyncFd::register(fd) }.map_err(io::Error::from)?))
    }

    /// Resolves when something has changed since the last call.
    pub async fn changed(&self) -> io::Result<()> {
        let mut guard = self.0.readable().await?;
        let mut events = [0u8; 4096];
        loop {
            match guard.try_io(|fd| Ok(rustix::io::read(fd.get_ref(), &mut events)?)) {
                Ok(Ok(n)) if n > 0 => {}
                Ok(Ok(_)) => return Ok(()),
                Ok(Err(e)) => return Err(e),
                Err(_would_block) => return Ok(()),
            }
        }
    }
}
