//! Instructions for the guard of a fenced pod, and the clock that it shares with the agent.

use std::time::Duration;

use fencing::Fence;
use serde::{Deserialize, Serialize};

/// The instructions of a guard. The default lets the pod run without a limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuardOrder {
    pub fence: Fence,
    /// The agent takes care of the pod's graceful termination, so the guard only kills.
    pub is_stopping: bool,
}

/// Returns the time since the boot, including the time for which the machine was suspended.
pub fn boot_time() -> Duration {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    Duration::new(now.tv_sec.unsigned_abs(), now.tv_nsec as u32)
}
