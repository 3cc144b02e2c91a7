//! Reads the available resources of the machine, and receives the kernel's notifications of memory pressure.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::Path;

use runtime::Runtime;
use rustix::fs::statvfs;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::plan::{Observations, Observed};
use super::threshold::Signal;
use crate::pod::qos::{self, Class};

/// Trigger: some process stalled on memory for 200 ms within 2 s. Other window lengths require privileges.
const STALL: &[u8] = b"some 200000 2000000\0";

/// Measures the resources of all signals. Cheap: reads some small files and queries two file systems. `data_dir`: data
/// directory of the agent. `pods_memory_bytes`: limit of all pods together.
pub fn observe(runtime: &Runtime, data_dir: &Path, pods_memory_bytes: u64) -> Observations {
    let mut all = Observations::new();
    let mut put = |signal, observed: Option<Observed>| {
        if let Some(observed) = observed.filter(|o| o.capacity > 0) {
            all.insert(signal, observed);
        }
    };
    put(Signal::MemoryAvailable, memory(&read("/proc/meminfo")));
    let used = runtime.parent_memory(qos::parent_cgroup(Class::Guaranteed));
    let of_pods = Observed { available: pods_memory_bytes.saturating_sub(used), capacity: pods_memory_bytes };
    put(Signal::AllocatableMemoryAvailable, Some(of_pods));
    if let Ok(disk) = statvfs(data_dir) {
        let bytes = |blocks: u64| blocks * disk.f_frsize;
        let available = bytes(disk.f_bavail);
        let capacity = bytes(disk.f_blocks);
        put(Signal::NodeFsAvailable, Some(Observed { available, capacity }));
        let inodes = Observed { available: disk.f_favail, capacity: disk.f_files };
        put(Signal::NodeFsInodesFree, Some(inodes));
    }
    let images = runtime.capacity();
    put(
        Signal::ImageFsAvailable,
        Some(Observed { available: images.disk_available_bytes, capacity: images.disk_bytes }),
    );
    put(
        Signal::ImageFsInodesFree,
        Some(Observed { available: images.disk_inodes_available, capacity: images.disk_inodes }),
    );
    let limits = ["/proc/sys/kernel/pid_max", "/proc/sys/kernel/threads-max"].map(read);
    put(Signal::PidAvailable, pids(&read("/proc/loadavg"), &limits));
    all
}

fn read(path: &str) -> String {
    // An unreadable value is not monitored. It must not look like a shortage.
    std::fs::read_to_string(path).unwrap_or_default()
}

fn memory(meminfo: &str) -> Option<Observed> {
    let kib = |name: &str| -> Option<u64> {
        let line = meminfo.lines().find_map(|l| l.strip_prefix(name))?;
        line.split_whitespace().next()?.parse().ok()
    };
    Some(Observed { available: kib("MemAvailable:")? * 1024, capacity: kib("MemTotal:")? * 1024 })
}

/// The fourth field of `loadavg` is `RUNNING/ALL`, threads included.
fn pids(loadavg: &str, limits: &[String]) -> Option<Observed> {
    let capacity = limits.iter().filter_map(|text| text.trim().parse::<u64>().ok()).min()?;
    let used: u64 = loadavg.split(' ').nth(3)?.split_once('/')?.1.parse().ok()?;
    Some(Observed { available: capacity.saturating_sub(used), capacity })
}

/// Notifies when processes stall on memory (the kernel's pressure stall information).
pub struct MemoryStalls(AsyncFd<File>);

impl MemoryStalls {
    /// # Errors
    /// The kernel does not support it, or does not allow it for this process.
    pub fn watch() -> io::Result<MemoryStalls> {
        MemoryStalls::open(Path::new("/proc/pressure/memory"))
    }

    fn open(path: &Path) -> io::Result<MemoryStalls> {
        let mut file = OpenOptions::new().read(true).write(true).open(path)?;
        file.write_all(STALL)?;
        // SAFETY: a `File` keeps its descriptor open, and never gives it away, until it is dropped.
        let registered = unsafe { AsyncFd::register_with_interest(file, Interest::PRIORITY) };
        Ok(MemoryStalls(registered.map_err(io::Error::from)?))
    }

    /// Resolves when processes start to stall.
    pub async fn next(&self) -> io::Result<()> {
        self.0.ready(Interest::PRIORITY).await?.clear_ready();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_the_kernel_are_parsed() {
        let seen = |available, capacity| Some(Observed { available, capacity });
        assert_eq!(memory("MemTotal:  8 kB\nMemFree: 1 kB\nMemAvailable:  3 kB\n"), seen(3072, 8192));
        assert_eq!(memory("MemTotal: 8 kB\n"), None);
        let limits = ["32768\n".to_owned(), "192837\n".to_owned()];
        assert_eq!(pids("0.10 0.20 0.30 2/768 4711\n", &limits), seen(32_000, 32_768));
        assert_eq!(pids("", &limits), None);
    }
}
