//! The process by which installers of CSI drivers find the directory of a node.

use std::os::unix::process::CommandExt;
use std::process::Stdio;

use test_support::wait::{check, until};

use crate::cluster::support::local::program;

/// The test of the package checks that an agent starts it.
pub fn all() {
    let mut command = program();
    let mut child =
        command.arg0("trireme/kubelet").arg("--root-dir=/srv/a").stdin(Stdio::piped()).spawn().unwrap();
    let process = format!("/proc/{}", child.id());
    let read = |file: &str| std::fs::read_to_string(format!("{process}/{file}")).unwrap();
    until("its name is not that of a kubelet", || check(read("comm"), |name| name == "trireme-kubelet\n"));
    until("it waits", || check(read("status"), |status| status.contains("S (sleeping)")));
    assert_eq!(read("cmdline"), "trireme/kubelet\0--root-dir=/srv/a\0");
    // This closes its standard input, as the end of the agent does.
    assert!(child.wait().unwrap().success());
}
