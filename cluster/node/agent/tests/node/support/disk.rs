//! Loop devices, and helpers for pods that use them.

use std::fs;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::process::Command;

use serde_json::Value;

use super::{Node, debian, eventually, phase};

/// Script that ends at once when the pod is deleted.
pub const WAIT: &str = "trap exit TERM; sleep 1000 & wait";

/// Loop device of 16 MiB.
pub struct Disk {
    pub device: PathBuf,
    _file: tempfile::NamedTempFile,
}

impl Disk {
    pub fn blank() -> Disk {
        debian::program("mkfs.ext4", "e2fsprogs");
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(16 << 20).unwrap();
        let device = losetup(Command::new("losetup").args(["--find", "--show"]).arg(file.path()));
        Disk { device: device.into(), _file: file }
    }

    /// Opens the device as a mount, LVM or a RAID does. Fails if one of them has it.
    pub fn hold(&self) -> std::io::Result<fs::File> {
        fs::File::options().read(true).custom_flags(libc::O_EXCL).open(&self.device)
    }

    pub fn is_mounted(&self) -> bool {
        self.hold().is_err()
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        losetup(Command::new("losetup").arg("--detach").arg(&self.device));
    }
}

fn losetup(command: &mut Command) -> String {
    let done = command.output().unwrap();
    assert!(done.status.success(), "losetup: {}", String::from_utf8_lossy(&done.stderr));
    String::from_utf8(done.stdout).unwrap().trim().to_owned()
}

/// Waits for an event that contains `reason`, and checks that the pod at `path` has not started.
pub async fn waits(node: &Node, path: &str, reason: &str) {
    let gives_reason =
        |event: &Value| event["message"].as_str().is_some_and(|message| message.contains(reason));
    eventually(reason, || node.api.list("/api/v1/events").iter().any(gives_reason)).await;
    assert_eq!(phase(node.api.get(path).as_ref()), "Pending");
}

/// Deletes a pod and waits until it is gone.
pub async fn delete(node: &Node, path: &str) {
    node.delete(path);
    node.api.wait(path, |pod| pod.is_none()).await;
}
