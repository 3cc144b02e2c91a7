//! Trials of a real container, and of the pod network of a running agent.

use std::io::{self, ErrorKind};
use std::path::Path;

use host::data_dir::runtime_root;
use rules::trials::{Trial, skip_network};

use super::finding::Finding;
use crate::daemons::agent::{Settings, trial_runtime};

pub fn check(settings: &Settings, tasks: &tokio::runtime::Runtime) -> Vec<Finding> {
    if settings.add_ons.is_network_only {
        return vec![Trial::skipped("pods", "a kubelet runs the pods of this node").into()];
    }
    let container = container(settings).unwrap_or_else(|error| {
        vec![Trial::failed(
            "container",
            format!("cannot find the path of this program: {error}"),
            "Mount /proc",
        )]
    });
    let network =
        tasks.block_on(agent::try_network(&settings.data_dir)).unwrap_or_else(|error| match error.kind() {
            ErrorKind::NotFound | ErrorKind::ConnectionRefused => {
                skip_network("needs a running agent of this release")
            }
            _ => skip_network(&format!("the agent does not respond: {error}")),
        });
    container.into_iter().chain(network).map(Finding::from).collect()
}

/// Uses the file system on which the containers of the node are or will be, and leaves no directory or cgroup.
fn container(settings: &Settings) -> io::Result<Vec<Trial>> {
    // The files of the container get the same modes as in the agent.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    let root = runtime_root(&settings.data_dir);
    let parent = root.ancestors().find(|dir| dir.exists()).unwrap_or(Path::new("."));
    let name = format!("trireme-check-{:08x}", rand::random::<u32>());
    Ok(agent::try_container(
        &trial_runtime(settings, parent.join(&name), name)?,
        !settings.machine.allows_missing_cgroups(),
    ))
}
