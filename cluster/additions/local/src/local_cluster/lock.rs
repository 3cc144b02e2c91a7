//! Lock that prevents concurrent runs of the commands that change a cluster.

use std::fs::File;

use anyhow::{Context, Result, bail};
use rustix::fs::{FlockOperation, flock};

use super::layout::Files;
use host::private_files;

/// Takes the lock. It is held until the returned file is dropped.
pub fn take(files: &Files) -> Result<File> {
    let path = files.lock();
    let file = private_files::open_for_lock(&path)?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(file),
        Err(rustix::io::Errno::WOULDBLOCK) => {
            bail!(
                "another `trireme local up`, `down`, `save`, `reset`, `clone` or `chaos` is running for {}: wait until it has ended",
                files.root.display()
            )
        }
        Err(error) => Err(error).with_context(|| format!("lock {}", path.display())),
    }
}
