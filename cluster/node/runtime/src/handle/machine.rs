//! Capacity and versions of this machine.

use std::path::Path;

use crate::cgroup::{Layout, Mode};
use crate::status::{Capacity, VersionInfo};

fn text(path: &str) -> String {
    base::system_file::read(path).map(|t| t.trim().to_owned()).unwrap_or_default()
}

fn first_text(paths: [&str; 2]) -> String {
    paths.into_iter().map(text).find(|found| !found.is_empty()).unwrap_or_default()
}

/// Returns the size of the machine, and of the file system of `root`.
pub fn capacity(root: &Path) -> Capacity {
    let cpus = crate::sys::cpus::count() as u64;
    let memory = text("/proc/meminfo");
    let total = memory.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let kib =
        total.and_then(|t| t.split_whitespace().next()).and_then(|n| n.parse::<u64>().ok()).unwrap_or(0);
    let mut capacity = Capacity { cpus, memory_bytes: kib * 1024, ..Capacity::default() };
    if let Ok(fs) = rustix::fs::statvfs(root) {
        capacity.disk_bytes = fs.f_blocks * fs.f_frsize;
        capacity.disk_available_bytes = fs.f_bavail * fs.f_frsize;
        capacity.disk_inodes = fs.f_files;
        capacity.disk_inodes_available = fs.f_favail;
    }
    capacity
}

fn machine_id() -> String {
    first_text(["/etc/machine-id", "/var/lib/dbus/machine-id"])
}

/// Returns the SMBIOS UUID, or the machine id if there is none. Empty without both.
pub fn system_uuid() -> String {
    let uuid = text("/sys/class/dmi/id/product_uuid");
    if uuid.is_empty() { machine_id() } else { uuid }
}

/// Returns the versions of runtime, kernel and operating system, and the ids of the machine.
pub fn version(layout: &Layout) -> VersionInfo {
    VersionInfo {
        runtime_name: "trireme".to_owned(),
        runtime_version: env!("CARGO_PKG_VERSION").to_owned(),
        kernel_version: rustix::system::uname().release().to_string_lossy().into_owned(),
        os_image: os_image(&first_text(["/etc/os-release", "/usr/lib/os-release"])),
        operating_system: "linux".to_owned(),
        architecture: crate::image::architecture().to_owned(),
        system_uuid: system_uuid(),
        machine_id: machine_id(),
        boot_id: text("/proc/sys/kernel/random/boot_id"),
        cgroups: match layout.mode {
            Mode::V2 => "v2",
            Mode::V1 => "v1",
            Mode::Hybrid => "hybrid",
            Mode::None => "none",
        }
        .to_owned(),
    }
}

fn os_image(release: &str) -> String {
    let value = release.lines().find_map(|line| line.trim().strip_prefix("PRETTY_NAME="));
    value.map_or_else(|| "Linux".to_owned(), |v| v.trim_matches(['"', '\'']).to_owned())
}
