//! A test program that is interrupted while its cluster runs leaves nothing on the machine.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process_group};
use test_support::{sandbox, tiers, wait};

use crate::cluster::support::local::{cluster_id, traces};
use crate::cluster::support::tools;

pub fn leaves_no_trace() {
    // The interrupted program could not report that these are missing.
    tools::kubectl();
    tools::busybox();
    for signal in [Signal::INT, Signal::KILL] {
        let dir = tempfile::tempdir().expect("a directory");
        // The shell stands for cargo, which leads the process group that a terminal signals.
        let mut command = Command::new("env");
        // A background job inherits that SIGINT is ignored.
        command.args(["--default-signal=INT", "sh", "-c", r#""$0" --exact cluster::kill_leader; exit"#]);
        command.arg(std::env::current_exe().expect("this program")).stdout(Stdio::null());
        command.env_remove(sandbox::INSIDE).env_remove(sandbox::KEEP).env_remove(tiers::GROUP);
        command.env("TMPDIR", dir.path());
        let mut shell = command.process_group(0).spawn().expect("a shell");
        let data_dir = wait::until("a container has started", || cluster_with_container(dir.path()));
        let id = cluster_id(&data_dir);
        assert_ne!(traces(&data_dir, &id), [""; 0]);

        kill_process_group(Pid::from_child(&shell), signal).expect("the tests run");
        assert!(!shell.wait().expect("a child").success());
        wait::until("nothing is left", || wait::check(traces(&data_dir, &id), Vec::is_empty));
        wait::until("no file is left", || entries(dir.path()).next().is_none());
    }
}

fn cluster_with_container(dir: &Path) -> Option<PathBuf> {
    let mut clusters = entries(dir).flat_map(|scratch| entries(&scratch)).map(|test| test.join("cluster"));
    clusters.find(|cluster| {
        entries(cluster).any(|host| entries(&host.join("runtime/containers")).next().is_some())
    })
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}
