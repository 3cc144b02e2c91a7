//! Clients other than kubectl. The Rust client (kube) is covered by `writer.rs` and by Trireme itself.

use std::process::{Command, Stdio};

use crate::cluster::images::BUSYBOX;
use crate::cluster::support::local::{Cluster, text};
use crate::cluster::support::tools;

/// The official Python client, from Debian's package.
pub fn python(cluster: &Cluster) {
    let dir = tempfile::tempdir().expect("a directory");
    let script = dir.path().join("client.py");
    std::fs::write(&script, include_str!("client.py")).expect("a file");
    let mut command = Command::new(tools::python_with_client());
    command.arg(script).arg(cluster.kubeconfig()).arg(BUSYBOX).stdin(Stdio::null());
    let output = command.output().expect("python runs");
    assert!(output.status.success(), "{}\n{}", text(&output), cluster.logs());
}
