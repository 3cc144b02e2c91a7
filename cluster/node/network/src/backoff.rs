//! Delays before a change that the kernel rejected is tried again.

use std::time::Duration;

use base::Backoff;

pub const BACKOFF: Backoff = Backoff::jittered(Duration::from_millis(200), Duration::from_secs(10));
