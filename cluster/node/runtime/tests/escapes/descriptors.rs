//! Leaked file descriptors and working directories of the machine.

use super::*;
use crate::support::*;

/// All possible numbers of a leaked descriptor.
const NUMBERS: std::ops::Range<u32> = 3..32;

/// CVE-2024-21626: the working directory is a file descriptor of the runtime, which gives access to the machine's
/// files.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2024_21626_working_directory_is_a_leaked_descriptor() {
    let f = Fixture::with_busybox("cwd").await;
    f.sandbox("p").await;
    let secret = secret(&f);
    let script = format!("cat ../../../../../../../..{}; pwd", secret.display());
    for (base, numbers) in
        [("/proc/self/fd/", NUMBERS), ("/proc/1/fd/", 3..6), ("/proc/thread-self/fd/", 3..6)]
    {
        for number in numbers {
            let mut spec = f.spec("c", &script);
            spec.working_dir = format!("{base}{number}");
            let id = f.runtime().create_container("p", spec).await.expect("create");
            let error = f.runtime().start_container(&id).await.expect_err("no such directory").to_string();
            assert!(error.contains("mkdir") || error.contains("chdir"), "{error}");
            f.runtime().remove_container(&id).await.expect("remove");
        }
    }
    for beyond in ["/proc/self/cwd", "/proc/self/root/..", "/proc/1/cwd/../..", "../../../../../.."] {
        let mut spec = f.spec("c", &script);
        spec.working_dir = beyond.into();
        let id = f.runtime().create_container("p", spec).await.expect("create");
        if f.runtime().start_container(&id).await.is_ok() {
            f.wait_for_exit(&id).await;
            let text = log_text(&f.root.join("logs/c.log"));
            assert!(!text.contains("the secret"), "{beyond}: {text}");
        }
        f.runtime().remove_container(&id).await.expect("remove");
    }
}

/// The same with the program's path: `/proc/self/fd/N/../..` leads outside if N is a directory of the machine.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2024_21626_program_behind_a_leaked_descriptor() {
    let f = Fixture::with_busybox("program-fd").await;
    f.sandbox("p").await;
    let secret = secret(&f);
    let id = f.start("p", f.spec("victim", "sleep 1000")).await;
    for number in NUMBERS {
        let program = format!("/proc/self/fd/{number}/../../../../../../../../bin/cat");
        let command = vec![program, secret.display().to_string()];
        let run = f.runtime().exec_sync(&id, command, LIMIT, MAX_OUTPUT).await;
        if let Ok(done) = run {
            assert!(!String::from_utf8_lossy(&done.stdout).contains("the secret"), "descriptor {number}");
        }
    }
}

/// Only the standard streams are open in a container, in its first process and in others.
#[tokio::test(flavor = "multi_thread")]
async fn no_descriptor_of_the_machine_stays_open() {
    let f = Fixture::with_busybox("fds").await;
    f.sandbox("p").await;
    let id = f.start("p", f.spec("c", "ls -l /proc/self/fd; sleep 1000")).await;
    let log = f.root.join("logs/c.log");
    wait_for(|| log_text(&log).lines().count() >= 4).await;
    let again = f.exec(&id, "ls -l /proc/self/fd").await.out;
    for text in [log_text(&log), again] {
        // The descriptor that `ls` opened itself is already closed.
        let links: Vec<&str> = text.lines().filter_map(|l| l.split_once(" -> ")).map(|(_, to)| to).collect();
        let is_stream = |to: &&str| to.starts_with("pipe:") || *to == "/dev/null";
        assert!(links.len() == 3 && links.iter().all(is_stream), "{text}");
    }
}

/// The standard input of a container without input is a device node. If it were the machine's, changes to it would
/// affect all processes.
#[tokio::test(flavor = "multi_thread")]
async fn the_machines_null_device_cannot_be_changed() {
    use std::os::unix::fs::{MetadataExt, PermissionsExt};
    let f = Fixture::with_busybox("null").await;
    f.sandbox("p").await;
    let state = || {
        let meta = std::fs::metadata("/dev/null").expect("null");
        (meta.permissions().mode(), meta.uid(), meta.ctime(), meta.ctime_nsec())
    };
    let before = state();
    let script = "for n in 0 1 2; do chmod 0 /proc/self/fd/$n; done; ls -lL /proc/self/fd/0";
    let (text, _) = f.run("p", f.spec("c", script)).await;
    assert!(text.contains("c---------"), "it can change its own device: {text}");
    assert_eq!(state(), before);
}

const LIMIT: std::time::Duration = std::time::Duration::from_secs(30);
