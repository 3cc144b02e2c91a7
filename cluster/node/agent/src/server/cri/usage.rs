//! Resource usage in the form of the CRI.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use runtime::{Counters, Detail, FsUsage};

use super::messages as m;
use super::objects::{Objects, RUNNING, nanoseconds};
use crate::server::{CpuRates, StorageUsage};

pub struct Usage {
    pub objects: Objects,
    pub storage: Arc<StorageUsage>,
    pub rates: CpuRates,
    pub data_dir: PathBuf,
}

fn number(value: u64) -> Option<m::Number> {
    Some(m::Number { value })
}

fn now() -> i64 {
    nanoseconds(Timestamp::now())
}

impl Usage {
    /// Returns the usage of those that run.
    pub fn containers(&self, containers: m::Containers) -> Vec<m::ContainerStats> {
        self.forget_removed();
        self.of_containers(containers)
    }

    fn forget_removed(&self) {
        let runtime = &self.objects.runtime;
        self.rates.retain(|id| runtime.sandbox(id).is_some() || runtime.container(id).is_some());
    }

    fn of_containers(&self, containers: m::Containers) -> Vec<m::ContainerStats> {
        let runtime = &self.objects.runtime;
        let mut all = Vec::new();
        for container in containers.items.into_iter().filter(|container| container.state == RUNNING) {
            let m::Container { id, sandbox_id, metadata, created_at, labels, annotations, .. } = container;
            let storage = self.storage.latest(&sandbox_id).zip(metadata.as_ref());
            let disk = storage.and_then(|(storage, own)| storage.disk.containers.get(&own.name).copied());
            // A container that has just been removed has no counters.
            let Ok(counters) = runtime.counters(&id, Detail::Summary) else { continue };
            all.push(m::ContainerStats {
                cpu: Some(self.cpu(&id, &counters, created_at)),
                memory: Some(memory(&counters)),
                writable_layer: disk.map(|disk| self.file_system(disk.rootfs)),
                attributes: Some(m::ContainerAttributes { id, metadata, labels, annotations }),
            });
        }
        all
    }

    pub fn sandboxes(&self, sandboxes: m::Sandboxes) -> Vec<m::SandboxStats> {
        self.forget_removed();
        let mut all = Vec::new();
        for m::Sandbox { id, metadata, created_at, labels, annotations, .. } in sandboxes.items {
            let Ok(counters) = self.objects.runtime.sandbox_counters(&id, Detail::All) else { continue };
            let own =
                self.objects.containers(&m::ContainerFilter { sandbox_id: id.clone(), ..Default::default() });
            let linux = m::LinuxStats {
                cpu: Some(self.cpu(&id, &counters, created_at)),
                memory: Some(memory(&counters)),
                processes: Some(m::Processes { timestamp: now(), count: number(counters.processes) }),
                containers: self.of_containers(own),
            };
            let attributes = m::SandboxAttributes { id, metadata, labels, annotations };
            all.push(m::SandboxStats { attributes: Some(attributes), linux: Some(linux) });
        }
        all
    }

    /// Returns the size of the images, as `/stats/summary` has it.
    pub fn images(&self) -> m::FileSystems {
        let used_bytes = self.objects.runtime.images().iter().map(|image| image.size).sum();
        m::FileSystems { items: vec![self.file_system(FsUsage { used_bytes, inodes: 0 })] }
    }

    fn cpu(&self, id: &str, counters: &Counters, created_at: i64) -> m::Cpu {
        let age = Duration::from_nanos(u64::try_from(now() - created_at).unwrap_or(0));
        let total = counters.stats.cpu_ns;
        m::Cpu {
            timestamp: now(),
            core_nanoseconds: number(total),
            nano_cores: number(self.rates.nano_cores(id, total, age)),
        }
    }

    fn file_system(&self, usage: FsUsage) -> m::FileSystem {
        m::FileSystem {
            timestamp: now(),
            mount_point: Some(m::Text { value: self.data_dir.display().to_string() }),
            used_bytes: number(usage.used_bytes),
            inodes_used: number(usage.inodes),
        }
    }
}

fn memory(counters: &Counters) -> m::Memory {
    let stats = &counters.stats;
    m::Memory {
        timestamp: now(),
        working_set_bytes: number(stats.memory_working_set),
        available_bytes: counters
            .memory_limit
            .and_then(|limit| number(limit.saturating_sub(stats.memory_working_set))),
        usage_bytes: number(stats.memory_usage),
        rss_bytes: number(stats.memory_rss),
        page_faults: number(stats.page_faults),
        major_page_faults: number(stats.major_page_faults),
    }
}
