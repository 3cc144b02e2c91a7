//! Simulated process: one start of a member.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use store::{MemberId, Store};
use tokio_util::sync::CancellationToken;

/// Simulated process. After it was killed, its disk and network operations have no effect.
pub struct SimProcess {
    pub member: MemberId,
    killed: AtomicBool,
    /// Cancelled when the process is killed.
    pub end: CancellationToken,
}

impl SimProcess {
    #[must_use]
    pub fn new(member: MemberId) -> SimProcess {
        SimProcess { member, killed: AtomicBool::new(false), end: CancellationToken::new() }
    }

    pub fn kill(&self) {
        self.killed.store(true, Ordering::SeqCst);
        self.end.cancel();
    }

    #[must_use]
    pub fn is_killed(&self) -> bool {
        self.killed.load(Ordering::SeqCst)
    }
}

/// Process whose store is open.
#[derive(Clone)]
pub struct RunningMember {
    pub store: Store,
    pub process: Arc<SimProcess>,
}
