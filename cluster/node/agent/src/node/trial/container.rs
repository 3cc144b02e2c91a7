//! Runs a container of a built-in image in a temporary runtime, which shares no state with the pods of the node.

use std::error::Error;
use std::path::Path;
use std::time::{Duration, Instant};

use rules::trials::{Outcome, Trial};
use runtime::requirements::CONTROLLERS_ADVICE;
use runtime::{
    ContainerSpec, Counters, Mount, Propagation, Relabel, Resources, Runtime, RuntimeConfig, SandboxSpec,
    Seccomp,
};
use rustix::mount::MountFlags;

const SANDBOX: &str = "trial";
const CONTAINER: &str = "container";
const LIMITS: &str = "limits";
const MOUNTS: &str = "shared mounts";
/// The shortest timeout of the runtime. A trial that fails after this time may have failed only because the machine is slow.
const SLOW: Duration = Duration::from_secs(30);
const TIMEOUT: Duration = Duration::from_secs(120);
const MAX_OUTPUT_BYTES: u64 = 1024;
const DISK_REMEDY: &str = "Set dataDir to a local disk (ext4, XFS, Btrfs) with free space and without `noexec`. Run \
    `modprobe overlay`, and read the kernel's reason with `dmesg`";

type Attempt<T> = Result<T, Box<dyn Error>>;

/// Tries a container. Removes the directory and the cgroup of `config` before and afterwards. Blocking; must not be called
/// within a tokio runtime. Without `needs_limits` or without root, missing limits are no failure.
pub fn try_container(config: &RuntimeConfig, needs_limits: bool) -> Vec<Trial> {
    let started = Instant::now();
    let mut trials = remove(config).and_then(|()| run(config)).unwrap_or_else(|error| {
        vec![Trial::failed(CONTAINER, format!("cannot run a container: {error}"), DISK_REMEDY)]
    });
    for trial in trials
        .iter_mut()
        .filter(|trial| !needs_limits && trial.name == LIMITS && trial.outcome == Outcome::Failed)
    {
        trial.outcome = Outcome::Limited;
    }
    let is_slow = started.elapsed() >= SLOW;
    if let Err(error) = remove(config) {
        trials.push(Trial::failed("removal", format!("cannot remove a container: {error}"), DISK_REMEDY));
    }
    for trial in trials.iter_mut().filter(|trial| is_slow && trial.outcome == Outcome::Failed) {
        *trial = Trial::skipped(&trial.name, &format!("the machine is too slow ({})", trial.message));
    }
    trials
}

fn remove(config: &RuntimeConfig) -> Attempt<()> {
    if config.root.exists() {
        let root = config.root.canonicalize()?;
        Runtime::purge(&root, &config.cgroup_parent)?;
        runtime::remove_tree(&root)?;
    }
    Ok(())
}

fn run(config: &RuntimeConfig) -> Attempt<Vec<Trial>> {
    let config = RuntimeConfig { root: std::path::absolute(&config.root)?, ..config.clone() };
    let tasks = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    tasks.block_on(async { tokio::time::timeout(TIMEOUT, in_sandbox(config)).await })?
}

async fn in_sandbox(config: RuntimeConfig) -> Attempt<Vec<Trial>> {
    let needs_quota = !config.enforcement.no_cpu_quota;
    let runtime = Runtime::open(config).await?;
    let name = SANDBOX.to_owned();
    runtime.create_sandbox(SandboxSpec { id: name.clone(), name, ..SandboxSpec::default() }).await?;
    let id = start(&runtime, "plain", Vec::new()).await?;
    let trials = vec![
        Trial::passed(CONTAINER, "starts from a built-in image"),
        try_overlay(&runtime, &id).await,
        judge_limits(&runtime.counters(&id, runtime::Detail::All)?, needs_quota),
        try_signals(&runtime, &id).await,
        try_mounts(&runtime).await,
    ];
    runtime.stop_sandbox(SANDBOX).await?;
    Ok(trials)
}

async fn start(runtime: &Runtime, name: &str, mounts: Vec<Mount>) -> Attempt<String> {
    let spec = ContainerSpec {
        name: name.to_owned(),
        image_id: "trireme/pause".to_owned(),
        seccomp: Seccomp::RuntimeDefault,
        resources: Resources {
            memory_limit: Some(256 << 20),
            cpu_quota: Some(50_000),
            pids: Some(64),
            ..Resources::default()
        },
        mounts,
        ..ContainerSpec::default()
    };
    let id = runtime.create_container(SANDBOX, spec).await?;
    runtime.start_container(&id).await?;
    Ok(id)
}

/// Runs a script in the container.
async fn shell(runtime: &Runtime, id: &str, script: &str) -> Attempt<()> {
    let command = ["/bin/sh", "-c", script].map(str::to_owned).to_vec();
    let output = runtime.exec_sync(id, command, TIMEOUT, MAX_OUTPUT_BYTES).await?;
    match output.exit_code {
        0 => Ok(()),
        code => Err(format!("exit code {code}: {}", String::from_utf8_lossy(&output.stderr).trim()).into()),
    }
}

async fn try_overlay(runtime: &Runtime, id: &str) -> Trial {
    match shell(runtime, id, "echo trial:x:1: >> /etc/group && cat /etc/group > /tmp/new").await {
        Ok(()) => Trial::passed("overlay", "a container changes and creates files"),
        Err(error) => {
            Trial::failed("overlay", format!("a container cannot write its files: {error}"), DISK_REMEDY)
        }
    }
}

/// The limits are read back from the kernel. Exceeding one would look like an OOM kill to the machine's monitoring.
fn judge_limits(found: &Counters, needs_quota: bool) -> Trial {
    let limits = [
        ("memory", found.memory_limit.is_some()),
        ("CPU", !needs_quota || found.cpu_quota_us.is_some_and(|quota| quota > 0)),
        ("processes", found.pids_limit.is_some()),
    ];
    let missing: Vec<&str> = limits.iter().filter(|(_, is_set)| !is_set).map(|(name, _)| *name).collect();
    if missing.is_empty() {
        return Trial::passed(LIMITS, "the kernel has the limits of a container");
    }
    let message = format!("containers have no limit of {}", missing.join(", "));
    if runtime::rootless::is_rootless() {
        return Trial {
            outcome: Outcome::Limited,
            ..Trial::failed(LIMITS, message, crate::pod_settings::rootless::LIMITS_ADVICE)
        };
    }
    Trial::failed(
        LIMITS,
        message,
        format!("{CONTROLLERS_ADVICE}. On a kernel without CONFIG_CFS_BANDWIDTH, set `cpuCFSQuota: false`"),
    )
}

async fn try_signals(runtime: &Runtime, id: &str) -> Trial {
    match shell(runtime, id, &format!("kill -{} 1", libc::SIGWINCH)).await {
        Ok(()) => Trial::passed("signals", "processes of a container signal each other"),
        Err(error) => Trial::failed(
            "signals",
            format!("processes of a container cannot signal each other: {error}"),
            "Find the rule of AppArmor or SELinux with `dmesg | grep -i denied`. On Ubuntu, run \
             `sysctl kernel.apparmor_restrict_unprivileged_unconfined=0`",
        ),
    }
}

async fn try_mounts(runtime: &Runtime) -> Trial {
    let Err(error) = propagate(runtime, &runtime.root().join("volume")).await else {
        return Trial::passed(MOUNTS, "later mounts of the machine appear in a container");
    };
    let message = format!("hostPath volumes cannot use mountPropagation: {error}");
    Trial {
        outcome: Outcome::Limited,
        ..Trial::failed(MOUNTS, message, "Run `mount --make-rshared /` at each boot")
    }
}

async fn propagate(runtime: &Runtime, volume: &Path) -> Attempt<()> {
    let later = volume.join("later");
    std::fs::create_dir_all(&later)?;
    let mount = Mount {
        host_path: volume.to_owned(),
        container_path: "/volume".into(),
        propagation: Propagation::HostToContainer,
        relabel: Some(Relabel::Private),
        ..Mount::default()
    };
    let id = start(runtime, "mounts", vec![mount]).await?;
    rustix::mount::mount("trial", &later, "tmpfs", MountFlags::empty(), c"size=4k")?;
    // A security module may forbid the container to read the volume itself.
    let pid = runtime.container(&id).ok_or("the container is gone")?.pid;
    let mounts = base::mount_table::read(format!("/proc/{pid}/mountinfo"))?;
    let has_appeared = mounts.iter().any(|mount| mount.point.as_os_str() == "/volume/later");
    if has_appeared { Ok(()) } else { Err("a later mount does not appear".into()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_that_the_kernel_lacks_are_named() {
        let mut found = Counters { cpu_quota_us: Some(-1), pids_limit: Some(64), ..Counters::default() };
        assert_eq!(judge_limits(&found, true).message, "containers have no limit of memory, CPU");
        found.memory_limit = Some(1 << 20);
        assert_eq!(judge_limits(&found, false).outcome, Outcome::Passed);
    }
}
