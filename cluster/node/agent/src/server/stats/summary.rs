//! `/stats/summary`: the kubelet's summary API (`v1alpha1`).

use std::collections::HashSet;
use std::path::Path;
use std::time::Duration;

use jiff::Timestamp;
use runtime::{Counters, Detail, FsUsage, Stall, StallTime, Stats};
use rustix::fs::statvfs;
use serde_json::{Value, json};

use super::machine::{Interface, MachineStats, interfaces};
use super::{StatsProvider, samples};
use crate::containers::disk_usage::PodDisk;
use crate::pod::spec;
use crate::pod::workers::PodView;
use crate::volumes::stats::VolumeStats;

/// Resources with pressure stall information.
const RESOURCES: [&str; 3] = ["cpu", "memory", "io"];

/// Values shared by all parts of a response.
struct Snapshot<'p> {
    provider: &'p StatsProvider,
    at: Timestamp,
    /// `at` in the format of the API.
    time: String,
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
pub fn summary(provider: &StatsProvider, cpu_and_memory_only: bool) -> Value {
    let disk = Disk::read(&provider.data_dir);
    let (at, machine) = (Timestamp::now(), MachineStats::read());
    let snapshot = Snapshot { provider, at, time: seconds(at), disk, machine, cpu_and_memory_only };
    let mut views = provider.workers.views();
    views.retain(PodView::is_running);
    // `json!` would copy the parts.
    let mut summary = Value::default();
    summary["node"] = snapshot.node();
    summary["pods"] = views.iter().map(|view| snapshot.pod(view)).collect();
    let containers = views.iter().flat_map(|view| &view.state.containers);
    let mut ids = HashSet::<&str>::from_iter(containers.filter_map(|c| Some(c.run.instance()?.id.as_str())));
    ids.extend(views.iter().map(|view| view.state.uid()));
    provider.cpu_rates.retain(|id| id.is_empty() || ids.contains(id));
    summary
}

impl Snapshot<'_> {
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
        // A kubelet also repeats the figures of the images if containers are on the same file system.
        node["runtime"] = json!({"imageFs": image_fs, "containerFs": image_fs});
        node["rlimit"] = json!({"time": self.time, "maxpid": m.max_processes, "curproc": m.processes});
        node["network"] = self.network(&interfaces("self"));
        node
    }

    fn pod(&self, view: &PodView) -> Value {
        let provider = self.provider;
        let pod = &view.state.pod;
        let uid = spec::uid(pod);
        let storage = if self.cpu_and_memory_only { None } else { provider.storage.latest(uid) };
        let containers = samples(&provider.runtime, view, Detail::Summary).into_iter().map(|s| {
            let mut container = self.usage(s.id, s.started_at, &s.counters);
            container["name"] = s.container.into();
            if let Some(used) = storage.as_ref().and_then(|storage| storage.disk.containers.get(s.container))
            {
                container["rootfs"] = self.fs(&self.disk, Some(used.rootfs));
                container["logs"] = self.fs(&self.disk, Some(used.logs));
            }
            container
        });
        // A pod that has just ended has no counters any more.
        let total = provider.runtime.sandbox_counters(uid, Detail::Summary).unwrap_or_default();
        let mut summary = self.usage(uid, view.state.started_at, &total);
        summary["podRef"] = json!({"name": spec::name(pod), "namespace": spec::namespace(pod), "uid": uid});
        summary["containers"] = containers.collect();
        summary["swap"] = self.swap(0, total.memory_swap);
        if let Some(storage) = &storage {
            self.add_disk(&mut summary, &storage.disk, &storage.volumes, spec::namespace(pod));
        }
        if !self.cpu_and_memory_only {
            summary["process_stats"] = json!({"process_count": total.stats.pids});
            let sandbox = provider.runtime.sandbox(uid).filter(|s| s.ready && !s.host_network);
            if let Some(sandbox) = sandbox {
                summary["network"] = self.network(&interfaces(&sandbox.pid.to_string()));
            }
        }
        summary
    }

    /// Returns the fields that pods and containers have in common.
    fn usage(&self, id: &str, started_at: Timestamp, counters: &Counters) -> Value {
        let age = Duration::try_from(self.at.duration_since(started_at)).unwrap_or_default();
        let mut usage = json!({"startTime": seconds(started_at)});
        usage["cpu"] = self.cpu(id, &counters.stats, age);
        usage["memory"] = self.memory(&counters.stats, counters.memory_limit);
        self.add_pressure(&mut usage, [counters.cpu_stall, counters.memory_stall, counters.io_stall]);
        usage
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
                "time": self.time, "availableBytes": available, "capacityBytes": capacity, "usedBytes": used,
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
            pod["volume"] = volumes.into();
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
                stats[resource]["time"] = json!(self.time);
                stats[resource]["psi"] =
                    Value::from_iter([("full", line(stall.full)), ("some", line(stall.some))]);
            }
        }
    }

    fn cpu(&self, id: &str, stats: &Stats, age: Duration) -> Value {
        let recent = self.provider.cpu_rates.nano_cores(id, stats.cpu_ns, age);
        json!({"time": self.time, "usageNanoCores": recent, "usageCoreNanoSeconds": stats.cpu_ns})
    }

    fn memory(&self, stats: &Stats, limit: Option<u64>) -> Value {
        let mut memory = json!({
            "time": self.time, "usageBytes": stats.memory_usage, "workingSetBytes": stats.memory_working_set,
            "rssBytes": stats.memory_rss, "pageFaults": stats.page_faults,
            "majorPageFaults": stats.major_page_faults,
        });
        if let Some(limit) = limit {
            memory["availableBytes"] = json!(limit.saturating_sub(stats.memory_working_set));
        }
        memory
    }

    fn swap(&self, available: u64, used: u64) -> Value {
        json!({"time": self.time, "swapAvailableBytes": available, "swapUsageBytes": used})
    }

    /// Without `used`, the total usage of the file system.
    fn fs(&self, disk: &Disk, used: Option<FsUsage>) -> Value {
        let all = FsUsage {
            used_bytes: disk.capacity.saturating_sub(disk.free),
            inodes: disk.inodes.saturating_sub(disk.inodes_free),
        };
        let used = used.unwrap_or(all);
        json!({
            "time": self.time, "availableBytes": disk.available, "capacityBytes": disk.capacity,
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
        network["time"] = json!(self.time);
        network["interfaces"] = all.iter().map(one).collect();
        network
    }
}

/// Timestamp in the API's format.
fn seconds(at: Timestamp) -> String {
    at.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}
