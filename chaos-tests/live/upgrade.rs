//! Rolling upgrade: replaces the program of one server after the other while clients work, then goes back to the previous
//! release, and upgrades again.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rustix::process::Signal;

use super::cluster::{LiveCluster, SERVERS};
use super::recovery::wait_until_ready;
use super::rollback;
use super::state::WorkloadState;
use super::summary::BEGINS;
use super::workload::ClusterEndpoints;
use crate::history::What;
use faults::StopRequest;

/// Time between the stop of a server and the start of the other program.
const DOWN: Duration = Duration::from_millis(500);

/// Replacement of one server's program.
struct Step<'a> {
    server: u64,
    program: &'a Path,
    signal: Signal,
}

/// Runs all steps. The cluster runs `previous` before.
///
/// # Errors
/// A server did not start, or was not ready in time; or a check of [`rollback`] failed.
pub fn replace_programs(
    cluster: &LiveCluster,
    endpoints: &ClusterEndpoints,
    shared: &Arc<WorkloadState>,
    stop: &StopRequest,
    previous: &Path,
    program: &Path,
) -> Result<(), String> {
    let rounds = [
        ("upgrade", program, rollback::Stage::Upgraded),
        ("back", previous, rollback::Stage::Back),
        ("upgrade again", program, rollback::Stage::UpgradedAgain),
    ];
    for (round, running, stage) in rounds {
        for server in 1..=SERVERS {
            // One of the servers is killed instead.
            let signal = if server == 2 { Signal::KILL } else { Signal::TERM };
            let name = format!("{round}: server-{server}");
            shared.recorder.record(What::Fault { text: format!("{BEGINS}{name}") });
            shared.round.fetch_add(1, Ordering::Relaxed);
            let step = Step { server, program: running, signal };
            replace(cluster, &step, stop).map_err(|error| format!("{name}: {error}"))?;
            wait_until_ready(endpoints, stop).map_err(|error| format!("after {name}: {error}"))?;
            println!("{name}: all servers are ready");
            // Clients and watchers work with this combination of releases.
            stop.wait(DOWN);
        }
        rollback::check(stage, cluster, endpoints).map_err(|error| format!("after {round}: {error}"))?;
    }
    Ok(())
}

fn replace(cluster: &LiveCluster, step: &Step<'_>, stop: &StopRequest) -> Result<(), String> {
    cluster.terminate(step.server, step.signal)?;
    stop.wait(DOWN);
    cluster.set_program(step.program);
    cluster.up()
}
