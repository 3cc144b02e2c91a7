//! `/stats/summary`: the kubelet's summary API (`v1alpha1`).

use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use jiff::Timestamp;
use runtime::{Counters, FsUsage, Stall, StallTime, Stats};
use rustix::fs::statvfs;
use serde_json::{Value, json};

use super::machine::{Interface, MachineStats, interfaces};
use super::{StatsProvider, samples};
use crate::containers::disk_usage::PodDisk;
use crate::pod::spec;
use crate::pod::workers::PodView;
use crate::volumes::stats::VolumeStats;

/// Longest age of disk usage values: measuring them costs more than all the rest.
pub const DISK_AGE: Duration = Duration::from_secs(60);

/// Resources with pressure stall information.
const RESOURCES: [&str; 3] = ["cpu", "memory", "io"];

/// Values shared by all parts of a response.
struct Snapshot<'p> {
    provider: &'p StatsProvider,
    at: Timestamp,
    disk: Disk,
    machine: MachineStats,
    cpu_and_memory_only: bool,
}

/// File system of pods, logs and volumes.
#[derive(Clone, Copy, Default)]
struct Disk {
    capacity: u64,
    available: u64,
    free: u64,
    inodes: u64,
    inodes_free: u64,
}

impl Disk {
    fn read(path: &Path) -> Disk {
        // If the file system cannot be queried, its values are zero.
        statvfs(path).map_or(Disk::default(), |d| Disk {
            capacity: d.f_blocks * d.f_frsize,
            available: d.f_bavail * d.f_frsize,
            free: d.f_bfree * d.f_frsize,
            inodes: d.f_files,
            inodes_free: d.f_ffree,
        })
    }
}

/// Summary of the node and its pods.
pub async fn summary(provider: &StatsProvider, cpu_and_memory_only: bool) -> Value {
    let disk = Disk::read(&provider.data_dir);
    let machine = MachineStats::read();
    let snapshot = Snapshot { provider, at: Timestamp::now(), disk, machine, cpu_and_memory_only };
    let views = provider.workers.views();
    let running = || views.iter().filter(|v| v.is_running());
    // In parallel, because each pod may wait for storage that does not respond.
    let list = join_all(running().map(|view| snapshot.pod(view))).await;
    let exists = |id: &str| {
        let has_id = |v: &PodView| {
            let mut ids = v.state.containers.iter().filter_map(|c| c.run.instance()).map(|i| i.id.as_str());
            spec::uid(&v.state.pod) == id || ids.any(|known| known == id)
        };
        id.is_empty() || running().any(has_id)
    };
    provider.cpu_rates.retain(exists);
    json!({"node": snapshot.node(), "pods": list})
}

impl Snapshot<'_> {
    fn time(&self) -> String {
        seconds(self.at)
    }

    fn node(&self) -> Value {
        let m = &self.machine;
        let age = Duration::from_secs(m.up_s);
        let stats = Stats {
            cpu_ns: m.cpu_ns,
            memory_usage: m.memory_used,
            memory_working_set: m.working_set(),
            memory_rss: m.memory_anonymous,
            page_faults: m.page_faults,
            major_page_faults: m.major_page_faults,
            ..Stats::default()
        };
        let mut memory = self.memory(&stats, None);
        memory["availableBytes"] = json!(m.memory_available);
        let mut node = json!({
            "nodeName": self.provider.node_name,
            "startTime": seconds(m.started_at(self.at)),
            "cpu": self.cpu("", &stats, age),
            "memory": memory,
            "swap": self.swap(m.swap_free, m.swap_total - m.swap_free),
        });
        let read = |resource| std::fs::read_to_string(format!("/proc/pressure/{resource}")).ok();
        self.add_pressure(&mut node, RESOURCES.map(|resource| Stall::parse(&read(resource)?)));
        if self.cpu_and_memory_only {
            return node;
        }
        let images: u64 = self.provider.runtime.images().iter().map(|i| i.size).sum();
        let runtime = self.provider.runtime.capacity();
        let image_disk = Disk {
            capacity: runtime.disk_bytes,
            available: runtime.disk_available_bytes,
            free: runtime.disk_available_bytes,
            inodes: runtime.disk_inodes,
            inodes_free: runtime.disk_inodes_available,
        };
        let image_fs = self.fs(&image_disk, Some(FsUsage { used_bytes: images, inodes: 0 }));
        node["fs"] = self.fs(&self.disk, None);
        node["runtime"] = json!({"imageFs": image_fs, "containerFs": self.fs(&image_disk, None)});
        node["rlimit"] = json!({"time": self.time(), "maxpid": m.max_processes, "curproc": m.processes});
        node["network"] = self.network(&interfaces("self"));
        node
    }

    async fn pod(&self, view: &PodView) -> Value {
        let provider = self.provider;
        let pod = &view.state.pod;
        let uid = spec::uid(pod);
        let disk = if self.cpu_and_memory_only {
            None
        } else {
            Some(provider.disk_usage.usage(view, DISK_AGE).await)
        };
        let containers = samples(&provider.runtime, view).into_iter().map(|s| {
            let age = Duration::try_from(self.at.duration_since(s.started_at)).unwrap_or_default();
            let counters = provider.runtime.counters(s.id).unwrap_or_default();
            let mut container = json!({
                "name": s.container, "startTime": seconds(s.started_at), "cpu": self.cpu(s.id, &s.stats, age),
                "memory": self.memory(&s.stats, counters.memory_limit),
            });
            self.add_pressure(&mut container, stalls(&counters));
            if let Some(used) = disk.as_ref().and_then(|d| d.containers.get(s.container)) {
                container["rootfs"] = self.fs(&self.disk, Some(used.rootfs));
                container["logs"] = self.fs(&self.disk, Some(used.logs));
            }
            container
        });
        let containers: Vec<Value> = containers.collect();
        // A pod that has just ended has no counters any more.
        let total = provider.runtime.sandbox_counters(uid).unwrap_or_default();
        let age = Duration::try_from(self.at.duration_since(view.state.started_at)).unwrap_or_default();
        let mut summary = json!({
            "podRef": {"name": spec::name(pod), "namespace": spec::namespace(pod), "uid": uid},
            "startTime": seconds(view.state.started_at), "containers": containers,
            "cpu": self.cpu(uid, &total.stats, age), "memory": self.memory(&total.stats, total.memory_limit),
            "swap": self.swap(0, total.memory_swap),
        });
        self.add_pressure(&mut summary, stalls(&total));
        if let Some(disk) = &disk {
            self.add_disk(&mut summary, disk, &provider.volumes.stats(pod).await, spec::namespace(pod));
            summary["process_stats"] = json!({"process_count": total.stats.pids});
            let sandbox = provider.runtime.sandbox(uid).filter(|s| s.ready && !s.host_network);
            if let Some(sandbox) = sandbox {
                summary["network"] = self.network(&interfaces(&sandbox.pid.to_string()));
            }
        }
        summary
    }

    fn add_disk(&self, pod: &mut Value, disk: &PodDisk, others: &[VolumeStats], namespace: &str) {
        let own = disk.volumes.iter().chain(&disk.memory_volumes).map(|(name, usage)| {
            let mut volume = self.fs(&self.disk, Some(*usage));
            volume["name"] = json!(name);
            volume
        });
        let others = others.iter().map(|volume| {
            let ([available, capacity, used], [inodes_free, inodes, inodes_used]) =
                (volume.usage.bytes, volume.usage.inodes);
            let mut stats = json!({
                "time": self.time(), "availableBytes": available, "capacityBytes": capacity, "usedBytes": used,
                "inodesFree": inodes_free, "inodes": inodes, "inodesUsed": inodes_used, "name": volume.name,
            });
            if let Some(claim) = &volume.claim {
                stats["pvcRef"] = json!({"name": claim, "namespace": namespace});
            }
            if let Some(abnormal) = volume.usage.abnormal {
                stats["volumeHealthStats"] = json!({"abnormal": abnormal});
            }
            stats
        });
        let volumes: Vec<Value> = own.chain(others).collect();
        if !volumes.is_empty() {
            pod["volume"] = json!(volumes);
        }
        pod["ephemeral-storage"] = self.fs(&self.disk, Some(disk.total()));
    }

    /// Adds the pressure stall information of the [`RESOURCES`], as far as the kernel provides it.
    fn add_pressure(&self, stats: &mut Value, stalls: [Option<Stall>; 3]) {
        let line = |time: StallTime| {
            let [avg10, avg60, avg300] = time.averages.map(|hundredths| f64::from(hundredths) / 100.0);
            json!({"total": time.total_us, "avg10": avg10, "avg60": avg60, "avg300": avg300})
        };
        for (resource, stall) in RESOURCES.into_iter().zip(stalls) {
            if let Some(stall) = stall.filter(|_| resource != "io" || !self.cpu_and_memory_only) {
                stats[resource]["time"] = json!(self.time());
                stats[resource]["psi"] = json!({"full": line(stall.full), "some": line(stall.some)});
            }
        }
    }

    fn cpu(&self, id: &str, stats: &Stats, age: Duration) -> Value {
        let recent = self.provider.cpu_rates.nano_cores(id, stats.cpu_ns, age);
        json!({"time": self.time(), "usageNanoCores": recent, "usageCoreNanoSeconds": stats.cpu_ns})
    }

    fn memory(&self, stats: &Stats, limit: Option<u64>) -> Value {
        let mut memory = json!({
            "time": self.time(), "usageBytes": stats.memory_usage, "workingSetBytes": stats.memory_working_set,
            "rssBytes": stats.memory_rss, "pageFaults": stats.page_faults,
            "majorPageFaults": stats.major_page_faults,
        });
        if let Some(limit) = limit {
            memory["availableBytes"] = json!(limit.saturating_sub(stats.memory_working_set));
        }
        memory
    }

    fn swap(&self, available: u64, used: u64) -> Value {
        json!({"time": self.time(), "swapAvailableBytes": available, "swapUsageBytes": used})
    }

    /// Without `used`, the total usage of the file system.
    fn fs(&self, disk: &Disk, used: Option<FsUsage>) -> Value {
        let all = FsUsage {
            used_bytes: disk.capacity.saturating_sub(disk.free),
            inodes: disk.inodes.saturating_sub(disk.inodes_free),
        };
        let used = used.unwrap_or(all);
        json!({
            "time": self.time(), "availableBytes": disk.available, "capacityBytes": disk.capacity,
            "usedBytes": used.used_bytes, "inodesFree": disk.inodes_free, "inodes": disk.inodes,
            "inodesUsed": used.inodes,
        })
    }

    fn network(&self, all: &[Interface]) -> Value {
        let one = |i: &Interface| {
            json!({"name": i.name, "rxBytes": i.received[0], "rxErrors": i.received[2], "txBytes": i.sent[0],
                "txErrors": i.sent[2]})
        };
        // The fields of the first interface are repeated at the top level.
        let mut network = all.first().map_or(json!({"name": ""}), one);
        network["time"] = json!(self.time());
        network["interfaces"] = json!(all.iter().map(one).collect::<Vec<_>>());
        network
    }
}

fn stalls(counters: &Counters) -> [Option<Stall>; 3] {
    [counters.cpu_stall, counters.memory_stall, counters.io_stall]
}

/// Timestamp in the API's format.
fn seconds(at: Timestamp) -> String {
    at.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}
