//! Processes that enter a container controlled by an attacker.

use super::*;
use crate::support::*;
use runtime::{SandboxSpec, Seccomp};

/// A process that enters a container temporarily has the machine's root directory, file descriptors and working
/// directory. The attacker waits for this moment (CVE-2016-9962, and the second part of CVE-2024-21626).
#[tokio::test(flavor = "multi_thread")]
async fn cve_2016_9962_inspecting_a_process_that_enters() {
    let f = Fixture::with_busybox("peek").await;
    inspect_entering_processes(&f, &[]).await;
}

/// The same with the capability to trace all processes, including the container's first one.
#[tokio::test(flavor = "multi_thread")]
async fn inspecting_with_sys_ptrace() {
    let f = Fixture::with_busybox("trace").await;
    inspect_entering_processes(&f, &["SYS_PTRACE"]).await;
}

async fn inspect_entering_processes(f: &Fixture, capabilities: &[&str]) {
    let secret = secret(f);
    for share_pid in [true, false] {
        let id = if share_pid { "shared" } else { "own" };
        f.runtime().create_sandbox(SandboxSpec { share_pid, ..f.sandbox_spec(id) }).await.expect("sandbox");
        let mut spec = attack(f, id, &["peek", &secret.display().to_string()]);
        spec.cap_add = capabilities.iter().map(|name| (*name).to_owned()).collect();
        let log = spec.log_path.clone();
        let attacker = begin(f, id, spec).await;
        for _ in 0..40 {
            assert_eq!(f.exec(&attacker, "true").await.code, 0);
        }
        // Another container of the pod is created in parallel.
        for n in 0..10 {
            f.run(id, f.spec(&format!("other-{n}"), "true")).await;
        }
        let text = log_text(&log);
        assert_eq!(text, "ready\n", "{text}");
        f.runtime().remove_sandbox(id).await.expect("remove");
    }
}

/// The container has changed its own root, with its own files at the paths that the runtime uses.
#[tokio::test(flavor = "multi_thread")]
async fn entering_a_container_that_has_changed_its_root() {
    let f = Fixture::with_busybox("swap").await;
    f.sandbox("p").await;
    let secret = secret(&f);
    let script = format!(
        "mkdir -p /new && mount -t tmpfs none /new && cp -a /bin /new/ && mkdir -p /new/tmp /new/etc /new/proc /new/old /new/dev \
         && ln -s /proc/self/fd /new/dev/pts && ln -s {} /new/etc/group && mknod /new/etc/passwd p \
         && cd /new && pivot_root . old && echo ready && sleep 1000",
        secret.display()
    );
    let mut spec = f.spec("c", &script);
    spec.cap_add = vec!["SYS_ADMIN".into()];
    spec.seccomp = Seccomp::Unconfined;
    let id = begin(&f, "p", spec).await;
    let seen = f.exec(&id, "ls /; cat /etc/group").await;
    assert!(!seen.out.contains("the secret") && !seen.err.contains("the secret"), "{seen:?}");
    let with_terminal = runtime::ExecSpec { cmd: vec!["/bin/true".into()], tty: true, ..Default::default() };
    let error = f.runtime().exec(&id, with_terminal).await.err().expect("/dev/pts was replaced");
    assert!(error.to_string().contains("open a terminal"), "{error}");
}

/// The user is resolved once: a container that edits /etc/passwd cannot make later processes root.
#[tokio::test(flavor = "multi_thread")]
async fn editing_etc_passwd_makes_no_process_root() {
    let f = Fixture::with_busybox("passwd").await;
    f.sandbox("p").await;
    let list = f.root.join("passwd");
    std::fs::write(&list, "web:x:33:34:web:/srv:/bin/sh\n").expect("write");
    let mut spec = f.spec("c", "sleep 1000");
    spec.user.uid = Some(33);
    spec.mounts = vec![mount(&list, "/etc/passwd")];
    let id = f.start("p", spec).await;
    assert!(f.exec(&id, "id").await.out.starts_with("uid=33(web) gid=34"));
    std::fs::write(&list, "web:x:33:0:web:/srv:/bin/sh\n").expect("write");
    let now = f.exec(&id, "id; grep CapEff /proc/self/status").await.out;
    assert!(now.starts_with("uid=33(web) gid=34") && now.contains("CapEff:\t0000000000000000"), "{now}");
}
