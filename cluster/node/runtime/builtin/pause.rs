//! `pause`: waits for a signal to terminate, and reaps orphaned processes.

use std::io;

use crate::sys;

pub fn pause() -> io::Result<()> {
    sys::block_signals();
    sys::reap_until_stopped();
    Ok(())
}
