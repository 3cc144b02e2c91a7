//! Excessive permissions of processes in containers.

use super::*;
use crate::support::*;
use runtime::{SandboxSpec, Seccomp};

/// CVE-2016-8867, CVE-2022-24769, CVE-2022-29162: non-root users keep capabilities, or regain them through programs
/// with inheritable file capabilities.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2022_29162_inheritable_capabilities() {
    let f = Fixture::with_busybox("inherit").await;
    f.sandbox("p").await;
    for uid in [0, 33] {
        let mut spec = f.spec("c", "grep Cap /proc/self/status; sleep 1000");
        (spec.user.uid, spec.cap_add) = (Some(uid), vec!["NET_ADMIN".into()]);
        let log = spec.log_path.clone();
        let id = f.start("p", spec).await;
        wait_for(|| log_text(&log).lines().count() == 5).await;
        for text in [log_text(&log), f.exec(&id, "grep Cap /proc/self/status").await.out] {
            let has = |set: &str| {
                let line = text.lines().find_map(|line| line.strip_prefix(set)).expect("set");
                u64::from_str_radix(line.trim(), 16).expect("number") != 0
            };
            assert!(!has("CapInh:") && !has("CapAmb:"), "{text}");
            assert_eq!(has("CapEff:"), uid == 0, "{text}");
        }
        f.runtime().remove_container(&id).await.expect("remove");
        std::fs::remove_file(log).expect("log");
    }
}

/// CVE-2022-36109, CVE-2022-2995, CVE-2023-25173: a file is denied to a group, and a process of that group drops its
/// membership.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2022_36109_dropping_a_group() {
    let f = Fixture::with_busybox("groups").await;
    f.sandbox("p").await;
    let mut spec = f.spec("c", "id -G; sleep 1000");
    (spec.user.uid, spec.user.supplemental_groups) = (Some(33), vec![77]);
    let log = spec.log_path.clone();
    let id = f.start("p", spec).await;
    wait_for(|| !log_text(&log).is_empty()).await;
    for text in [log_text(&log), f.exec(&id, "id -G").await.out] {
        let groups: Vec<&str> = text.split_whitespace().collect();
        assert!(groups.contains(&"34") && groups.contains(&"77"), "{text}");
    }
    // Also checks the supplementary groups in the kernel, which remain when the primary group changes.
    let own = f.exec(&id, "grep Groups /proc/self/status").await.out;
    assert!(own.split_whitespace().any(|group| group == "34"), "{own}");
}

/// CVE-2023-2431: a Localhost seccomp profile without a name disables seccomp.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2023_2431_seccomp_profile_without_a_name() {
    let f = Fixture::with_busybox("nameless").await;
    f.sandbox("p").await;
    for path in ["", "/", "/dev/null"] {
        let spec = ContainerSpec { seccomp: Seccomp::Localhost(path.into()), ..f.spec("c", "true") };
        let error = f.runtime().create_container("p", spec).await.expect_err(path).to_string();
        assert!(error.contains("seccompProfile"), "{path:?}: {error}");
    }
}

/// CVE-2020-15257: pods with host networking can connect to abstract Unix sockets, and thereby to the runtime's own
/// processes.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2020_15257_abstract_unix_sockets() {
    let f = Fixture::with_busybox("sockets").await;
    let sandbox = SandboxSpec { host_network: true, ..f.sandbox_spec("p") };
    f.runtime().create_sandbox(sandbox).await.expect("sandbox");
    let id = f.start("p", f.spec("c", "sleep 1000")).await;
    let mut pid = f.runtime().container(&id).expect("known").pid;
    let mut sockets = 0;
    loop {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("status");
        let parent = status.lines().find_map(|line| line.strip_prefix("PPid:")).expect("parent");
        pid = parent.trim().parse().expect("number");
        if pid <= 1 || pid == std::process::id() {
            break;
        }
        let names = std::fs::read_to_string(format!("/proc/{pid}/net/unix")).expect("sockets");
        for open in std::fs::read_dir(format!("/proc/{pid}/fd")).expect("descriptors").flatten() {
            let Ok(link) = std::fs::read_link(open.path()) else { continue };
            let Some(inode) = link.to_str().and_then(|l| l.strip_prefix("socket:[")?.strip_suffix(']'))
            else {
                continue;
            };
            let fields = |line: &str| line.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
            let own = names.lines().map(fields).find(|fields| fields.get(6).is_some_and(|i| i == inode));
            sockets += 1;
            let name = own.and_then(|fields| fields.get(7).cloned()).unwrap_or_default();
            assert!(!name.starts_with('@'), "{name} is an abstract socket");
        }
    }
    assert!(sockets > 0, "the shim has a socket");
}

/// CVE-2022-1708 and CVE-2022-31030: the output of a probe's command exhausts the agent's memory.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2022_31030_endless_probe_output() {
    let f = Fixture::with_busybox("words").await;
    f.sandbox("p").await;
    let id = f.start("p", f.spec("c", "sleep 1000")).await;
    let said = f.exec(&id, "head -c 50000000 /dev/zero; head -c 50000000 /dev/zero >&2; exit 3").await;
    assert_eq!((said.code, said.out.len(), said.err.len()), (3, MAX_OUTPUT as usize, MAX_OUTPUT as usize));
}
