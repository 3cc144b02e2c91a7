//! Refuses a new node on a machine that cannot limit containers, connect them, or hold their files.
//!
//! Invariant: a node that has joined or run is never refused, so that an upgrade cannot take the agent from its pods.

use agent::contact::credentials::has_joined;
use anyhow::{Context, Result, anyhow, ensure};
use network::requirements::{POD_LINKS, check_kernel};
use runtime::requirements::{self, CONTROLLERS_ADVICE, OVERLAY_ADVICE, OVERLAYFS_MODULE_ADVICE};

use super::options::Settings;

/// Checks the machine before the node joins. `runtime_root` is the directory of the container runtime.
pub fn check(settings: &Settings, runtime_root: &std::path::Path) -> Result<()> {
    if settings.add_ons.is_network_only {
        return Ok(());
    }
    // The directory also identifies a node whose certificate has expired.
    let is_new = !has_joined(&settings.data_dir) && !settings.data_dir.join("pods").exists();
    // A node without root reports its limits in a condition.
    if !runtime::rootless::is_rootless()
        && let Err(error) = check_controllers()
    {
        ensure!(
            !is_new || settings.machine.allows_missing_cgroups(),
            "{error:#}. To run without these limits, set `allowMissingCgroups: true` in agent.yaml, or for a local \
             cluster --agent-arg=--allow-missing-cgroups"
        );
        tracing::warn!("{error:#}");
    }
    if !is_new {
        return Ok(());
    }
    if !settings.add_ons.uses_cni {
        check_kernel(POD_LINKS.into(), settings.stacks.iter().map(|stack| stack.cluster_cidr).collect())?;
    }
    requirements::check_overlayfs()
        .map_err(|error| anyhow!("cannot use overlayfs: {error}. {OVERLAYFS_MODULE_ADVICE}"))?;
    requirements::try_overlay(runtime_root).map_err(|error| {
        anyhow!("{} cannot hold the files of containers: {error}. {OVERLAY_ADVICE}", runtime_root.display())
    })
}

fn check_controllers() -> Result<()> {
    let missing = requirements::missing_controllers().context("read the cgroup controllers")?;
    ensure!(
        missing.is_empty(),
        "limits of containers have no effect: missing cgroup controllers: {}. {CONTROLLERS_ADVICE}",
        missing.join(", ")
    );
    Ok(())
}
