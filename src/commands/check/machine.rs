//! Checks of the kernel, cgroups, disks and clock.

use std::path::Path;

use network::requirements::{POD_LINKS, Trial, try_conntrack, try_kernel};
use runtime::requirements::{self, MIN_KERNEL};

use super::finding::{Finding, Status};
use crate::daemons::agent::kubelet_dir::{self, KUBELET_DIR};
use crate::daemons::agent::{Settings, owns_machine};
use crate::daemons::installation::Installation;

/// Free space below which a server soon refuses writes, and a node cannot pull images.
const MIN_FREE_BYTES: u64 = 2 << 30;

pub async fn check(installation: &Installation) -> Vec<Finding> {
    let mut findings = vec![clock()];
    findings.extend(installation.server.as_ref().map(|server| disk("server disk", &server.data_dir, false)));
    let Some(agent) = &installation.agent else { return findings };
    findings.push(disk("node disk", &agent.data_dir, true));
    findings.push(kernel(&rustix::system::uname().release().to_string_lossy()));
    findings.push(cgroups());
    if owns_machine(&agent.data_dir) && !agent.add_ons.is_network_only {
        let obstacle = kubelet_dir::check(Path::new(KUBELET_DIR), &agent.data_dir).err();
        findings.extend(obstacle.map(|error| Finding::warning("kubelet directory", error.to_string(), "")));
    }
    findings.push(super::selinux::check());
    findings.push(apparmor());
    findings
        .extend(ptrace(&std::fs::read_to_string("/proc/sys/kernel/yama/ptrace_scope").unwrap_or_default()));
    findings.push(overlayfs());
    findings.extend(cni_plugins(agent).await);
    match try_kernel(POD_LINKS.into(), agent.stacks.iter().map(|stack| stack.cluster_cidr).collect()).await {
        Ok(trials) => {
            findings.extend(trials.into_iter().map(|trial| network_feature(trial, Status::Error)));
            findings
                .push(network_feature(try_conntrack(agent.stacks[0].cluster_cidr).await, Status::Warning));
        }
        Err(error) => findings.push(Finding::error(
            "namespaces",
            format!("cannot create a network namespace: {error}"),
            "Use a kernel with CONFIG_NET_NS, and a positive sysctl user.max_net_namespaces",
        )),
    }
    findings
}

/// A missing plugin is no error: add-ons install theirs when the node has joined.
async fn cni_plugins(agent: &Settings) -> Option<Finding> {
    const CHECK: &str = "CNI plugins";
    let add_ons = &agent.add_ons;
    if add_ons.uses_cni {
        return Some(match network::check_cni_plugins(&add_ons.cni).await {
            Ok(network) => {
                Finding::ok(CHECK, format!("the network {} has its configuration and programs", network.name))
            }
            Err(error) => Finding::warning(
                CHECK,
                error.to_string(),
                "The node is not Ready until a network add-on, such as Cilium, has installed its plugin",
            ),
        });
    }
    let file = network::first_cni_file(&add_ons.cni.conf_dir)?;
    let is_for_pods = !["podman", "nerdctl"].iter().any(|engine| file.to_string_lossy().contains(engine));
    (is_for_pods && !add_ons.is_network_only).then(|| {
        Finding::warning(
            CHECK,
            format!("{} has no effect: pods get the built-in network", file.display()),
            "To use it, set `podNetwork: cni`. Otherwise remove its add-on, and the file",
        )
    })
}

/// `scope` is that of Yama, or empty without that module.
fn ptrace(scope: &str) -> Option<Finding> {
    (scope.trim() == "3").then(|| {
        Finding::warning(
            "ptrace",
            "Yama forbids it, so no pod can be paused for a backup of its volume",
            "Boot with kernel.yama.ptrace_scope=2, or annotate claims with trireme.io/backup=live",
        )
    })
}

fn kernel(release: &str) -> Finding {
    let mut numbers =
        release.split(|letter: char| !letter.is_ascii_digit()).map(|number| number.parse().unwrap_or(0));
    let version = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
    match version >= MIN_KERNEL {
        true => Finding::ok("kernel", release),
        false => Finding::error(
            "kernel",
            release,
            format!("Install Linux {}.{} or later", MIN_KERNEL.0, MIN_KERNEL.1),
        ),
    }
}

fn overlayfs() -> Finding {
    match requirements::check_overlayfs() {
        Ok(()) => Finding::ok("overlayfs", "available"),
        Err(error) => Finding::error("overlayfs", error.to_string(), requirements::OVERLAYFS_MODULE_ADVICE),
    }
}

/// `on_failure` is the status of a trial that has failed.
fn network_feature(trial: Trial, on_failure: Status) -> Finding {
    let Err(error) = trial.result else { return Finding::ok(trial.feature, "available") };
    let (message, remedy) = match error.missing_feature() {
        Some(missing) => (missing.problem(), missing.remedy()),
        None => (error.to_string(), "Read the kernel's log with `dmesg`".to_owned()),
    };
    Finding { status: on_failure, ..Finding::error(trial.feature, message, remedy) }
}

fn cgroups() -> Finding {
    match requirements::missing_controllers() {
        Ok(missing) if missing.is_empty() => Finding::ok("cgroups", "cpu, memory and pids are available"),
        Ok(missing) if runtime::rootless::is_rootless() => Finding::warning(
            "cgroups",
            format!("limits of {} are not enforced without root", missing.join(", ")),
            agent::LIMITS_ADVICE,
        ),
        Ok(missing) => Finding::error(
            "cgroups",
            format!("missing controllers: {}", missing.join(", ")),
            requirements::CONTROLLERS_ADVICE,
        ),
        Err(error) => Finding::error(
            "cgroups",
            format!("cannot read the controllers: {error}"),
            "Mount /proc and /sys/fs/cgroup",
        ),
    }
}

fn apparmor() -> Finding {
    if !requirements::has_apparmor() {
        let is_rootless = runtime::rootless::is_rootless();
        return Finding::ok(
            "AppArmor",
            if is_rootless { "not used without root" } else { "not enabled in this kernel" },
        );
    }
    match requirements::check_apparmor() {
        Ok(()) => Finding::ok("AppArmor", "confines unprivileged containers"),
        Err(reason) => Finding::warning(
            "AppArmor",
            format!("containers run unconfined: {reason}"),
            "Install the package apparmor, and mount securityfs at /sys/kernel/security",
        ),
    }
}

fn disk(check: &str, data_dir: &Path, has_containers: bool) -> Finding {
    let dir = data_dir.ancestors().find(|dir| dir.exists()).unwrap_or(Path::new("."));
    let name = data_dir.display();
    let other_disk = "Mount a local disk (ext4, XFS, Btrfs) there, or set dataDir";
    let stats = match rustix::fs::statvfs(dir) {
        Ok(stats) if !stats.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY) => stats,
        Ok(_) => return Finding::error(check, format!("{name} is read-only"), other_disk),
        Err(error) => return Finding::error(check, format!("{name}: {error}"), other_disk),
    };
    if has_containers && let Err(error) = requirements::try_overlay(&host::data_dir::runtime_root(data_dir)) {
        let message = format!("{name} cannot hold the files of containers: {error}");
        return Finding::error(check, message, requirements::OVERLAY_ADVICE);
    }
    if has_containers && stats.f_flag.contains(rustix::fs::StatVfsMountFlags::NOEXEC) {
        return Finding::warning(
            check,
            format!("{name} is mounted with noexec: pods cannot run programs from their volumes"),
            format!(
                "Run `mkdir -p {name} && mount --rbind {name} {name} && mount -o remount,bind,exec {name}`, also at each boot"
            ),
        );
    }
    let free = stats.f_bavail * stats.f_frsize;
    let message = format!("{:.1} GB free for {name}", free as f64 / 1e9);
    match free >= MIN_FREE_BYTES {
        true => Finding::ok(check, message),
        false => Finding::warning(check, message, "Free at least 2 GiB, or set dataDir to a larger disk"),
    }
}

fn clock() -> Finding {
    // SAFETY: all zeros are a valid `timex`; with the mode 0 the call only reads the state of the clock.
    let state = unsafe { libc::adjtimex(&mut std::mem::zeroed()) };
    match state {
        -1 | libc::TIME_ERROR => Finding::warning(
            "clock",
            "not synchronized: certificates and tokens need the same time on all machines",
            "Install systemd-timesyncd or chrony",
        ),
        _ => Finding::ok("clock", "synchronized"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_strictest_scope_of_yama_gets_a_warning() {
        assert_eq!(["", "2\n", "3\n"].map(|scope| ptrace(scope).is_some()), [false, false, true]);
    }

    #[test]
    fn kernels_are_compared_by_their_numbers() {
        for (release, expected) in [
            ("6.1.0-18-amd64", Status::Ok),
            ("5.14.0-427.el9.x86_64", Status::Ok),
            ("5.12-rc1", Status::Ok),
            ("5.4.0", Status::Error),
            ("4.19.0", Status::Error),
        ] {
            assert_eq!(kernel(release).status, expected, "{release}");
        }
    }
}
