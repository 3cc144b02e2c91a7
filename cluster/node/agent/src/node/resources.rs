//! Capacity and allocatable resources of the machine.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

use runtime::Capacity;

use crate::pod_settings::env::NodeValues;
use crate::resources::pressure::{Eviction, Signal};

const HUGE_PAGES: &str = "/sys/kernel/mm/hugepages";

/// Amounts by resource: CPU in millicores, everything else in units.
type Amounts = BTreeMap<String, i64>;

/// Resources reserved for the machine: CPU in millicores, memory and disk in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reserved {
    pub cpu_milli: u64,
    pub memory_bytes: u64,
    pub disk_bytes: u64,
}

/// Read once, at start: the capacity of a machine does not change while its agent runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeResources {
    pub capacity: Amounts,
    pub allocatable: Amounts,
}

impl NodeResources {
    pub fn new(machine: &Capacity, max_pods: u32, reserved: Reserved, eviction: &Eviction) -> NodeResources {
        NodeResources::compute(machine, huge_pages(Path::new(HUGE_PAGES)), max_pods, reserved, eviction)
    }

    /// Returns the properties of the node to which pods can refer.
    pub fn node_values(&self, ips: &[IpAddr]) -> NodeValues {
        NodeValues {
            pod_ips: Vec::new(),
            host_ips: ips.iter().map(ToString::to_string).collect(),
            cpu_milli: self.allocatable("cpu"),
            memory_bytes: self.allocatable("memory"),
            disk_bytes: self.allocatable("ephemeral-storage"),
        }
    }

    /// Allocatable is the capacity without the reservations and without the hard eviction thresholds. Huge pages are
    /// permanently subtracted from the memory.
    fn compute(
        machine: &Capacity,
        huge_pages: Amounts,
        max_pods: u32,
        reserved: Reserved,
        eviction: &Eviction,
    ) -> NodeResources {
        let hard_threshold = |signal, capacity: u64| {
            let hard = eviction.thresholds.iter().find(|t| t.signal == signal && t.grace.is_zero());
            hard.map_or(0, |t| t.minimum.of(capacity) as i64)
        };
        let mut capacity: Amounts = [
            ("cpu", machine.cpus as i64 * 1000),
            ("memory", machine.memory_bytes as i64),
            ("ephemeral-storage", machine.disk_bytes as i64),
            ("pods", i64::from(max_pods)),
        ]
        .map(|(name, amount)| (name.to_owned(), amount))
        .into();
        let mut allocatable = capacity.clone();
        let mut subtract = |name: &str, amount: i64| {
            if let Some(left) = allocatable.get_mut(name) {
                *left = left.saturating_sub(amount).max(0);
            }
        };
        let reserved = [
            ("cpu", reserved.cpu_milli),
            ("memory", reserved.memory_bytes),
            ("ephemeral-storage", reserved.disk_bytes),
        ];
        for (name, amount) in reserved {
            subtract(name, i64::try_from(amount).unwrap_or(i64::MAX));
        }
        subtract("memory", hard_threshold(Signal::MemoryAvailable, machine.memory_bytes));
        subtract("ephemeral-storage", hard_threshold(Signal::NodeFsAvailable, machine.disk_bytes));
        subtract("memory", huge_pages.values().sum());
        allocatable.extend(huge_pages.clone());
        capacity.extend(huge_pages);
        NodeResources { capacity, allocatable }
    }

    /// Amount of a resource that all pods together can request.
    pub fn allocatable(&self, resource: &str) -> i64 {
        self.allocatable.get(resource).copied().unwrap_or(0)
    }
}

/// Bytes by `hugepages-SIZE`. The two usual sizes are always included.
fn huge_pages(dir: &Path) -> Amounts {
    let mut all: Amounts = ["hugepages-2Mi", "hugepages-1Gi"].map(|name| (name.to_owned(), 0)).into();
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let size = name.strip_prefix("hugepages-").and_then(|n| n.strip_suffix("kB")?.parse::<i64>().ok());
        let count = std::fs::read_to_string(entry.path().join("nr_hugepages"));
        if let (Some(kib), Some(count)) = (size, count.ok().and_then(|c| c.trim().parse::<i64>().ok())) {
            let unit = match kib {
                k if k % (1 << 20) == 0 => format!("{}Gi", k >> 20),
                k if k % (1 << 10) == 0 => format!("{}Mi", k >> 10),
                k => format!("{k}Ki"),
            };
            all.insert(format!("hugepages-{unit}"), count * kib * 1024);
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocatable_is_capacity_without_reservations_and_hard_thresholds() {
        let dir = tempfile::tempdir().unwrap();
        for (size, count) in [("2048kB", "3\n"), ("1048576kB", "0\n"), ("64kB", "1")] {
            let page = dir.path().join(format!("hugepages-{size}"));
            std::fs::create_dir(&page).unwrap();
            std::fs::write(page.join("nr_hugepages"), count).unwrap();
        }
        let pages = huge_pages(dir.path());
        let machine = Capacity { cpus: 2, memory_bytes: 1 << 30, disk_bytes: 1000, ..Capacity::default() };
        let reserved = Reserved { cpu_milli: 100, memory_bytes: 24 << 20, disk_bytes: 50 };
        let resources = NodeResources::compute(&machine, pages, 110, reserved, &Eviction::default());
        let mib = |n: i64| n << 20;
        let expected = [
            ("cpu", 2000, 1900),
            ("memory", mib(1024), mib(1024 - 24 - 100 - 6) - 65536),
            ("ephemeral-storage", 1000, 850),
            ("pods", 110, 110),
            ("hugepages-2Mi", mib(6), mib(6)),
            ("hugepages-1Gi", 0, 0),
            ("hugepages-64Ki", 65536, 65536),
        ];
        for (name, capacity, allocatable) in expected {
            assert_eq!(
                (resources.capacity[name], resources.allocatable(name)),
                (capacity, allocatable),
                "{name}"
            );
        }
        assert_eq!(resources.capacity.len(), expected.len());
    }
}
