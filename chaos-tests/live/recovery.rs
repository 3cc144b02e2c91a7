//! Recovery of the servers after a fault or a restart.

use std::time::{Duration, Instant};

use faults::StopRequest;

use super::cluster::SERVERS;
use super::workload::{self, ClusterEndpoints};

/// Maximum time until every server is ready after a fault was healed.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until every server is ready.
pub fn wait_until_ready(endpoints: &ClusterEndpoints, stop: &StopRequest) -> Result<(), String> {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    for at in 0..SERVERS as usize {
        while let Err(error) =
            endpoints.run(move |endpoints| async move { workload::check_ready(&endpoints, at).await })?
        {
            if Instant::now() > deadline {
                return Err(format!("not recovered within {} s: {error}", RECOVERY_TIMEOUT.as_secs()));
            }
            stop.wait(Duration::from_millis(100));
        }
    }
    Ok(())
}
