//! Detects a log whose reader has stopped. Every thread that writes a line to it then blocks.

use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// Time for which the log may be full, so that a slow reader does not fail the check.
const MAX_FULL_TIME: Duration = Duration::from_secs(120);

/// State of the check `log`.
#[derive(Default)]
pub(crate) struct LogCheck {
    full_since: Mutex<Option<Instant>>,
}

impl LogCheck {
    /// Returns whether the pipe or socket of the log was full at every check for [`MAX_FULL_TIME`].
    pub(super) fn is_blocked(&self, log: impl AsFd, now: Instant) -> bool {
        let no_wait = Timespec::default();
        let is_full = poll(&mut [PollFd::new(&log, PollFlags::OUT)], Some(&no_wait)) == Ok(0);
        let mut full_since = self.full_since.lock();
        *full_since = is_full.then(|| full_since.unwrap_or(now));
        full_since.is_some_and(|since| now - since >= MAX_FULL_TIME)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn a_log_that_stays_full_is_blocked_until_it_is_read() {
        let (mut log, mut reader) = UnixStream::pair().unwrap();
        log.set_nonblocking(true).unwrap();
        let mut written = 0;
        while let Ok(bytes) = log.write(&[0; 4096]) {
            written += bytes;
        }
        let check = LogCheck::default();
        let start = Instant::now();
        assert!(!check.is_blocked(&log, start));
        assert!(check.is_blocked(&log, start + MAX_FULL_TIME));
        reader.read_exact(&mut vec![0; written]).unwrap();
        assert!(!check.is_blocked(&log, start + MAX_FULL_TIME));
    }
}
