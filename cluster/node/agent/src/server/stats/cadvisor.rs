//! `/metrics/cadvisor`: cAdvisor's container metrics, with the names and labels that dashboards and alerts expect.
//!
//! Containers have all labels. Pods as a whole have no `container`, `image` and `name`, and the machine has only
//! `id="/"`.

use runtime::{Counters, Detail, DeviceIo, FsUsage, Stall, Stats};

use super::machine::{Interface, MachineStats, interfaces};
use super::text::{self, Text};
use super::{StatsProvider, samples};
use crate::pod::spec;
use crate::pod::workers::PodView;

/// Image name reported for a pod's network, as that of the pause container elsewhere.
const SANDBOX_IMAGE: &str = "trireme/pause";

#[derive(Default)]
struct Entry {
    container: String,
    image: String,
    name: String,
    namespace: String,
    pod: String,
    counters: Counters,
    started_s: f64,
    disk: Option<FsUsage>,
    open_files: Option<u64>,
}

impl Entry {
    /// In alphabetical order, like the output of Prometheus.
    fn labels<'e>(&'e self, id: &'e str) -> [(&'e str, &'e str); 6] {
        [
            ("container", &self.container),
            ("id", id),
            ("image", &self.image),
            ("name", &self.name),
            ("namespace", &self.namespace),
            ("pod", &self.pod),
        ]
    }
}

fn seconds(ns: u64) -> f64 {
    ns as f64 / 1e9
}

fn has_quota(c: &Counters) -> bool {
    c.cpu_quota_us.is_some_and(|quota| quota > 0)
}

type Value = fn(&Entry) -> Option<f64>;
type Traffic = fn(&DeviceIo) -> u64;

const FAMILIES: [(&str, &str, &str, Value); 33] = [
    ("container_cpu_user_seconds_total", "counter", "Cumulative user cpu time consumed in seconds.", |e| {
        Some(seconds(e.counters.cpu_user_ns))
    }),
    (
        "container_cpu_system_seconds_total",
        "counter",
        "Cumulative system cpu time consumed in seconds.",
        |e| Some(seconds(e.counters.cpu_system_ns)),
    ),
    ("container_cpu_cfs_periods_total", "counter", "Number of elapsed enforcement period intervals.", |e| {
        has_quota(&e.counters).then_some(e.counters.cpu_periods as f64)
    }),
    ("container_cpu_cfs_throttled_periods_total", "counter", "Number of throttled period intervals.", |e| {
        has_quota(&e.counters).then_some(e.counters.cpu_throttled_periods as f64)
    }),
    (
        "container_cpu_cfs_throttled_seconds_total",
        "counter",
        "Total time duration the container has been throttled.",
        |e| has_quota(&e.counters).then_some(seconds(e.counters.cpu_throttled_ns)),
    ),
    ("container_memory_cache", "gauge", "Number of bytes of page cache memory.", |e| {
        Some(e.counters.memory_cache as f64)
    }),
    ("container_memory_rss", "gauge", "Size of RSS in bytes.", |e| Some(e.counters.stats.memory_rss as f64)),
    ("container_memory_kernel_usage", "gauge", "Size of kernel memory allocated in bytes.", |e| {
        Some(e.counters.memory_kernel as f64)
    }),
    ("container_memory_mapped_file", "gauge", "Size of memory mapped files in bytes.", |e| {
        Some(e.counters.memory_mapped_file as f64)
    }),
    ("container_memory_swap", "gauge", "Container swap usage in bytes.", |e| {
        Some(e.counters.memory_swap as f64)
    }),
    ("container_memory_failcnt", "counter", "Number of memory usage hits limits", |e| {
        Some(e.counters.memory_failures as f64)
    }),
    (
        "container_memory_usage_bytes",
        "gauge",
        "Current memory usage in bytes, including all memory regardless of when it was accessed",
        |e| Some(e.counters.stats.memory_usage as f64),
    ),
    ("container_memory_max_usage_bytes", "gauge", "Maximum memory usage recorded in bytes", |e| {
        Some(e.counters.memory_max_usage as f64)
    }),
    ("container_memory_working_set_bytes", "gauge", "Current working set in bytes.", |e| {
        Some(e.counters.stats.memory_working_set as f64)
    }),
    ("container_memory_total_active_file_bytes", "gauge", "Current total active file in bytes.", |e| {
        Some(e.counters.memory_active_file as f64)
    }),
    ("container_memory_total_inactive_file_bytes", "gauge", "Current total inactive file in bytes.", |e| {
        Some(e.counters.memory_inactive_file as f64)
    }),
    (
        "container_oom_events_total",
        "counter",
        "Count of out of memory events observed for the container",
        |e| Some(e.counters.oom_kills as f64),
    ),
    ("container_processes", "gauge", "Number of processes running inside the container.", |e| {
        Some(e.counters.processes as f64)
    }),
    ("container_file_descriptors", "gauge", "Number of open file descriptors for the container.", |e| {
        e.open_files.map(|count| count as f64)
    }),
    ("container_threads", "gauge", "Number of threads running inside the container", |e| {
        Some(e.counters.stats.pids as f64)
    }),
    (
        "container_threads_max",
        "gauge",
        "Maximum number of threads allowed inside the container, infinity if value is zero",
        |e| Some(e.counters.pids_limit.unwrap_or(0) as f64),
    ),
    (
        "container_start_time_seconds",
        "gauge",
        "Start time of the container since unix epoch in seconds.",
        |e| Some(e.started_s),
    ),
    ("container_spec_cpu_period", "gauge", "CPU period of the container.", |e| {
        Some(e.counters.cpu_period_us as f64)
    }),
    ("container_spec_cpu_quota", "gauge", "CPU quota of the container.", |e| {
        e.counters.cpu_quota_us.filter(|quota| *quota > 0).map(|quota| quota as f64)
    }),
    ("container_spec_cpu_shares", "gauge", "CPU share of the container.", |e| {
        Some(e.counters.cpu_shares as f64)
    }),
    ("container_spec_memory_limit_bytes", "gauge", "Memory limit for the container.", |e| {
        Some(e.counters.memory_limit.unwrap_or(0) as f64)
    }),
    ("container_pressure_cpu_stalled_seconds_total", "counter", STALLED, |e| full(e.counters.cpu_stall)),
    ("container_pressure_cpu_waiting_seconds_total", "counter", WAITING, |e| some(e.counters.cpu_stall)),
    ("container_pressure_memory_stalled_seconds_total", "counter", STALLED, |e| {
        full(e.counters.memory_stall)
    }),
    ("container_pressure_memory_waiting_seconds_total", "counter", WAITING, |e| {
        some(e.counters.memory_stall)
    }),
    ("container_pressure_io_stalled_seconds_total", "counter", STALLED, |e| full(e.counters.io_stall)),
    ("container_pressure_io_waiting_seconds_total", "counter", WAITING, |e| some(e.counters.io_stall)),
    ("container_last_seen", "gauge", "Last time a container was seen by the exporter", |_| {
        Some(jiff::Timestamp::now().as_second() as f64)
    }),
];

const STALLED: &str = "Total time duration no tasks in the container could make progress due to congestion.";
const WAITING: &str = "Total time duration tasks in the container have waited due to congestion.";

fn full(stall: Option<Stall>) -> Option<f64> {
    stall.map(|s| s.full.total_us as f64 / 1e6)
}

fn some(stall: Option<Stall>) -> Option<f64> {
    stall.map(|s| s.some.total_us as f64 / 1e6)
}

pub fn cadvisor(provider: &StatsProvider) -> Vec<u8> {
    let views = provider.workers.views();
    let machine = MachineStats::read();
    let capacity = provider.runtime.capacity();
    let used =
        FsUsage { used_bytes: capacity.disk_bytes.saturating_sub(capacity.disk_available_bytes), inodes: 0 };
    let mut entries = vec![Entry { disk: Some(used), ..root_entry(&machine) }];
    // The links of pods have the series of their pods.
    let own = interfaces("self").into_iter().filter(|link| !link.name.starts_with(network::POD_LINK_PREFIX));
    let mut networks = vec![(root_entry(&machine), own.collect())];
    for view in views.iter().filter(|v| v.is_running()) {
        add_pod(provider, view, &mut entries, &mut networks);
    }
    let mut text = Text::default();
    text.family("cadvisor_version_info", "gauge", "A metric with a constant '1' value labeled by versions.");
    let v = &provider.version;
    let versions = [
        ("cadvisorRevision", ""),
        ("cadvisorVersion", v.runtime_version.as_str()),
        ("dockerVersion", ""),
        ("kernelVersion", v.kernel_version.as_str()),
        ("osVersion", v.os_image.as_str()),
    ];
    text.sample("cadvisor_version_info", &versions, 1.0, None);
    write_cpu(&entries, &mut text);
    let labels = |entry: &Entry| text::labels(&entry.labels(&entry.counters.cgroup.to_string_lossy()));
    let labels = Vec::from_iter(entries.iter().map(labels));
    for (name, kind, help, value) in FAMILIES {
        text.family(name, kind, help);
        for (entry, labels) in entries.iter().zip(&labels) {
            if let Some(value) = value(entry) {
                text.formatted_sample(name, labels, value, None);
            }
        }
    }
    write_disks(&entries, &mut text, capacity.disk_bytes);
    write_networks(&networks, &mut text);
    write_machine(&machine, provider, &mut text);
    text.finish()
}

/// The machine as the root cgroup: `id="/"`.
fn root_entry(machine: &MachineStats) -> Entry {
    let stats = Stats {
        cpu_ns: machine.cpu_ns,
        memory_usage: machine.memory_used,
        memory_working_set: machine.working_set(),
        memory_rss: machine.memory_anonymous,
        pids: machine.processes,
        ..Stats::default()
    };
    let started = machine.started_at(jiff::Timestamp::now()).as_second() as f64;
    Entry {
        counters: Counters { cgroup: "/".into(), stats, ..Counters::default() },
        started_s: started,
        ..Entry::default()
    }
}

fn add_pod(
    provider: &StatsProvider,
    view: &PodView,
    entries: &mut Vec<Entry>,
    networks: &mut Vec<(Entry, Vec<Interface>)>,
) {
    let pod = &view.state.pod;
    let entry = || Entry {
        namespace: spec::namespace(pod).to_owned(),
        pod: spec::name(pod).to_owned(),
        started_s: view.state.started_at.as_second() as f64,
        ..Entry::default()
    };
    // A pod that has just ended has no counters any more.
    let Ok(total) = provider.runtime.sandbox_counters(spec::uid(pod), Detail::All) else { return };
    let sandbox = provider.runtime.sandbox(spec::uid(pod)).filter(|s| s.ready && !s.host_network);
    if let Some(sandbox) = sandbox {
        let image = SANDBOX_IMAGE.to_owned();
        let name = spec::uid(pod).to_owned();
        let counters = Counters { cgroup: total.cgroup.clone(), ..Counters::default() };
        networks.push((Entry { image, name, counters, ..entry() }, interfaces(&sandbox.pid.to_string())));
    }
    entries.push(Entry { counters: total, ..entry() });
    let storage = provider.storage.latest(spec::uid(pod));
    for sample in samples(&provider.runtime, view, Detail::All) {
        let status = provider.runtime.container(sample.id);
        entries.push(Entry {
            container: sample.container.to_owned(),
            image: status.map(|s| s.image_ref).unwrap_or_default(),
            name: sample.id.to_owned(),
            counters: sample.counters,
            started_s: sample.started_at.as_second() as f64,
            disk: storage
                .as_ref()
                .and_then(|storage| Some(storage.disk.containers.get(sample.container)?.rootfs)),
            open_files: provider.runtime.open_files(sample.id).ok(),
            ..entry()
        });
    }
}

fn write_cpu(entries: &[Entry], text: &mut Text) {
    const NAME: &str = "container_cpu_usage_seconds_total";
    text.family(NAME, "counter", "Cumulative cpu time consumed in seconds.");
    for entry in entries {
        let id = entry.counters.cgroup.to_string_lossy();
        let [container, rest @ ..] = entry.labels(&id);
        let labels: Vec<(&str, &str)> = [container, ("cpu", "total")].into_iter().chain(rest).collect();
        text.sample(NAME, &labels, seconds(entry.counters.stats.cpu_ns), None);
    }
}

fn write_disks(entries: &[Entry], text: &mut Text, capacity: u64) {
    let with_device = |entry: &Entry, device: &str, value: f64, name: &str, text: &mut Text| {
        let id = entry.counters.cgroup.to_string_lossy();
        let [container, rest @ ..] = entry.labels(&id);
        let labels: Vec<(&str, &str)> = [container, ("device", device)].into_iter().chain(rest).collect();
        text.sample(name, &labels, value, None);
    };
    type DiskValue = fn(&FsUsage, u64) -> f64;
    let sizes: [(&str, &str, DiskValue); 2] = [
        (
            "container_fs_usage_bytes",
            "Number of bytes that are consumed by the container on this filesystem.",
            |u, _| u.used_bytes as f64,
        ),
        (
            "container_fs_limit_bytes",
            "Number of bytes that can be consumed by the container on this filesystem.",
            |_, capacity| capacity as f64,
        ),
    ];
    for (name, help, value) in sizes {
        text.family(name, "gauge", help);
        for (entry, disk) in entries.iter().filter_map(|e| Some((e, e.disk?))) {
            with_device(entry, "", value(&disk, capacity), name, text);
        }
    }
    let traffic: [(&str, &str, Traffic); 4] = [
        ("container_fs_reads_bytes_total", "Cumulative count of bytes read", |d| d.read_bytes),
        ("container_fs_reads_total", "Cumulative count of reads completed", |d| d.reads),
        ("container_fs_writes_bytes_total", "Cumulative count of bytes written", |d| d.written_bytes),
        ("container_fs_writes_total", "Cumulative count of writes completed", |d| d.writes),
    ];
    for (name, help, value) in traffic {
        text.family(name, "counter", help);
        for entry in entries {
            for io in &entry.counters.io {
                with_device(entry, &device(io), value(io) as f64, name, text);
            }
        }
    }
}

/// `/dev/sda`, or the major and minor number of a device without a name.
fn device(io: &DeviceIo) -> String {
    let numbers = format!("{}:{}", io.major, io.minor);
    let link = std::fs::read_link(format!("/sys/dev/block/{numbers}"));
    let name = link.ok().and_then(|l| Some(format!("/dev/{}", l.file_name()?.to_string_lossy())));
    name.unwrap_or(numbers)
}

fn write_networks(networks: &[(Entry, Vec<Interface>)], text: &mut Text) {
    let counts = ["bytes", "packets", "errors", "packets_dropped"];
    type Side = fn(&Interface) -> [u64; 4];
    let sides: [(&str, &str, Side); 2] =
        [("receive", "receiving", |i| i.received), ("transmit", "transmitting", |i| i.sent)];
    for (side, doing, values) in sides {
        for (place, what) in counts.iter().enumerate() {
            let name = format!("container_network_{side}_{what}_total");
            let noun = what.replace('_', " ");
            text.family(&name, "counter", &format!("Cumulative count of {noun} while {doing}"));
            for (entry, interfaces) in networks {
                let id = entry.counters.cgroup.to_string_lossy();
                let [container, id, image, rest @ ..] = entry.labels(&id);
                for interface in interfaces {
                    let own = [container, id, image, ("interface", interface.name.as_str())];
                    let labels: Vec<(&str, &str)> = own.into_iter().chain(rest).collect();
                    text.sample(&name, &labels, values(interface)[place] as f64, None);
                }
            }
        }
    }
}

fn write_machine(machine: &MachineStats, provider: &StatsProvider, text: &mut Text) {
    let v = &provider.version;
    let labels = [
        ("boot_id", v.boot_id.as_str()),
        ("machine_id", v.machine_id.as_str()),
        ("system_uuid", v.system_uuid.as_str()),
    ];
    let families = [
        ("machine_cpu_cores", "Number of logical CPU cores.", provider.runtime.capacity().cpus),
        ("machine_memory_bytes", "Amount of memory installed on the machine.", machine.memory_total),
        ("machine_swap_bytes", "Amount of swap memory available on the machine.", machine.swap_total),
    ];
    for (name, help, value) in families {
        text.family(name, "gauge", help);
        text.sample(name, &labels, value as f64, None);
    }
    text.family(
        "machine_scrape_error",
        "gauge",
        "1 if there was an error while getting machine metrics, 0 otherwise.",
    );
    text.sample("machine_scrape_error", &[], 0.0, None);
    text.family(
        "container_scrape_error",
        "gauge",
        "1 if there was an error while getting container metrics, 0 otherwise",
    );
    text.sample("container_scrape_error", &[], 0.0, None);
}
