//! The measurements at the end of a day, when the cluster has only its permanent objects.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use faults::fault::is_server;
use serde_json::json;
use test_support::traces::Traces;
use test_support::wait;

use super::{KILLED_NODE, Soak};
use crate::cluster::support::local::text;
use crate::cluster::support::tools;

const TIMED_REQUESTS: usize = 51;
/// The log of the store takes weeks to reach its size, so it has a limit instead of a trend: the entries since the last snapshot, the
/// retained ones, and spare segments.
const STORE_LOG: &str = "store/wal";
const MAX_STORE_LOG_BYTES: u64 = 512 << 20;
/// These sites of the heap grow for longer than the warm-up, so they also have limits instead of trends, in megabytes.
const BOUNDED_SITES: [(&str, f64); 3] = [
    // Eight bytes for each entry of that log, in a vector that doubles.
    ("store::files::wal::locations::", 8.0),
    // A recorder counts the repetitions of at most 4,096 events.
    ("client::recorder::", 4.0),
    // The scheduler keeps the numbers of matching pods for at most 4,096 selectors.
    ("scheduler::state::pods::PodTable::count", 6.0),
];
/// A node records the end of its last 1,000 volumes as empty files in this directory. A month has fewer, so they are not counted.
const KEPT_VOLUMES: &str = "local-volumes/.kept";
/// The number of retained logs and of unused images depends on the time since their last collection. That would hide a small leak,
/// or look like one. So only the overdue entries of these directories count.
const COLLECTED: [&str; 5] =
    ["pod-logs/.retained", "images/layers", "images/blobs/sha256", "images/digests", "images/implied"];
const OVERDUE_AFTER: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Measure {
    Memory,
    Heap,
    /// A part of the heap. Its subject names the process and the functions that have allocated it.
    Site,
    /// One of the [`BOUNDED_SITES`], which are no part of the `Heap`.
    Bounded,
    Threads,
    Descriptors,
    Cpu,
    Log,
    Series,
    Files,
    Disk,
    Mounts,
    Cgroups,
    Processes,
    Rules,
    Interfaces,
    Objects,
    RequestTime,
}

impl Measure {
    pub fn title(self) -> &'static str {
        match self {
            Self::Memory => "memory without pages of files, MB",
            Self::Heap => "live heap, MB",
            Self::Site => "live heap of a site, MB",
            Self::Bounded => "live heap of a site with a limit, MB",
            Self::Threads => "threads",
            Self::Descriptors => "descriptors",
            Self::Cpu => "CPU time in a day, s",
            Self::Log => "log of a day, KB",
            Self::Series => "series of metrics",
            Self::Files => "files",
            Self::Disk => "disk, MB",
            Self::Mounts => "mounts",
            Self::Cgroups => "cgroups",
            Self::Processes => "processes",
            Self::Rules => "words in the rules of nftables",
            Self::Interfaces => "interfaces and routes",
            Self::Objects => "objects",
            Self::RequestTime => "median time of a request, ms",
        }
    }
}

/// Values by their measure and subject.
pub type Sample = BTreeMap<(Measure, String), f64>;

/// Returns the counters of which a sample has the growth in a day. Work that accumulates, such as forgotten retries, shows in them.
pub fn totals(soak: &Soak) -> Sample {
    let mut totals = Sample::new();
    for host in soak.survivors() {
        let stat = fs::read_to_string(format!("/proc/{}/stat", soak.cluster.pid(&host))).expect("it runs");
        // The user and system time, in hundredths of a second.
        let ticks = stat.rsplit(')').next().expect("fields").split_whitespace().skip(11).take(2);
        let seconds = ticks.map(|ticks| ticks.parse::<f64>().expect("a number") / 100.0).sum();
        totals.insert((Measure::Cpu, host.clone()), seconds);
        let log = fs::metadata(soak.daemons.log(&host)).expect("a log");
        totals.insert((Measure::Log, host), log.len() as f64 / 1e3);
    }
    totals
}

/// Takes a sample. `morning` has the [`totals`] of the start of the day.
pub fn take(soak: &Soak, morning: &Sample) -> Sample {
    let mut sample = totals(soak);
    for (key, total) in &mut sample {
        *total -= morning.get(key).copied().unwrap_or_default();
    }
    let mut add = |measure, subject: &str, value: f64| {
        *sample.entry((measure, subject.to_owned())).or_default() += value;
    };
    for host in soak.survivors() {
        measure_process(soak.cluster.pid(&host) as u32, &host, &mut add);
        measure_heap(soak, soak.cluster.pid(&host) as u32, &host, &mut add);
        add(Measure::Series, &host, count_series(&metrics(soak, &host)));
    }
    for (subject, dir) in directories(soak) {
        let (files, bytes) = disk_usage(&dir);
        add(Measure::Files, &subject, files as f64);
        add(Measure::Disk, &subject, bytes as f64 / 1e6);
    }
    for server in &soak.daemons.hosts.servers {
        let (_, bytes) = disk_usage(&soak.daemons.dir(server).join(STORE_LOG));
        assert!(bytes < MAX_STORE_LOG_BYTES, "the log of the store on {server} has {bytes} bytes");
    }
    for node in &soak.daemons.hosts.nodes {
        measure_node(soak, node, &mut add);
    }
    let metrics = metrics(soak, &soak.killed_server);
    for line in metrics.lines().filter(|line| line.starts_with("trireme_store_kind_objects{")) {
        add(
            Measure::Objects,
            "the store",
            line.rsplit(' ').next().and_then(|count| count.parse().ok()).expect("a count"),
        );
    }
    measure_requests(soak, &mut add);
    sample
}

fn measure_process(pid: u32, subject: &str, add: &mut impl FnMut(Measure, &str, f64)) {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
    let field = |name: &str| -> f64 {
        let value = status.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
        value.and_then(|value| value.parse().ok()).expect("a number")
    };
    add(Measure::Memory, subject, field("RssAnon:") * 1024.0 / 1e6);
    add(Measure::Threads, subject, field("Threads:"));
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).expect("it runs").flatten();
    let targets = descriptors.filter_map(|descriptor| fs::read_link(descriptor.path()).ok());
    add(
        Measure::Descriptors,
        subject,
        targets.filter(|target| !target.to_string_lossy().contains(STORE_LOG)).count() as f64,
    );
}

fn measure_heap(soak: &Soak, pid: u32, subject: &str, add: &mut impl FnMut(Measure, &str, f64)) {
    let mut sites = soak.functions.sites(pid);
    for (bounded, limit) in BOUNDED_SITES {
        let megabytes: f64 =
            sites.extract_if(.., |site, _| site.starts_with(bounded)).map(|(_, size)| size).sum();
        assert!(megabytes < limit, "{bounded} of {subject} has {megabytes:.1} MB");
        add(Measure::Bounded, &format!("{subject}: {bounded}"), megabytes);
    }
    for (site, megabytes) in sites {
        add(Measure::Heap, subject, megabytes);
        add(Measure::Site, &format!("{subject}: {site}"), megabytes);
    }
}

/// Pods move between the nodes, so these measurements are sums.
fn measure_node(soak: &Soak, node: &str, add: &mut impl FnMut(Measure, &str, f64)) {
    const NODES: &str = "all nodes";
    let traces = Traces::of(&soak.daemons.dir(node), &soak.daemons.cgroup(node));
    add(Measure::Mounts, NODES, traces.mounts.len() as f64);
    add(Measure::Cgroups, NODES, traces.cgroups.len() as f64);
    add(Measure::Processes, NODES, traces.processes.len() as f64);
    let run = |program: &Path, arguments: &[&str]| {
        soak.daemons.run(node, program.to_str().expect("a path"), arguments).expect("the program runs")
    };
    add(
        Measure::Rules,
        NODES,
        run(&tools::nft(), &["--stateless", "list", "ruleset"]).split_whitespace().count() as f64,
    );
    for list in [&["-oneline", "link"][..], &["route", "show", "table", "all"]] {
        add(Measure::Interfaces, NODES, run(&tools::iproute("ip"), list).lines().count() as f64);
    }
    for path in ["metrics/cadvisor", "metrics/resource", "metrics/probes"] {
        add(Measure::Series, "containers of all nodes", count_series(&node_metrics(soak, node, path)));
    }
    if node == KILLED_NODE {
        return;
    }
    for pid in traces.processes {
        let command = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        match command.split('\0').nth(1) {
            Some("gateway") => measure_process(pid, &format!("the proxy on {node}"), add),
            Some("dns") => {
                measure_process(pid, &format!("DNS on {node}"), add);
                measure_heap(soak, pid, &format!("DNS on {node}"), add);
            }
            _ => {}
        }
    }
}

fn directories(soak: &Soak) -> Vec<(String, std::path::PathBuf)> {
    let subject = |host: &str| if is_server(host) { host.to_owned() } else { "all nodes".to_owned() };
    let hosts = soak.daemons.hosts.all().into_iter().map(|host| (subject(&host), soak.daemons.dir(&host)));
    hosts.chain([("backups".to_owned(), soak.backups.dir.clone())]).collect()
}

/// Returns the number and the allocated bytes of the files in a directory, without other file systems and a [`STORE_LOG`] below it.
fn disk_usage(dir: &Path) -> (usize, u64) {
    let device = fs::metadata(dir).expect("a directory").dev();
    let (mut files, mut bytes) = (0, 0);
    let mut remaining = vec![dir.to_owned()];
    // Files may be removed meanwhile.
    while let Some(dir) = remaining.pop() {
        for entry in fs::read_dir(&dir).into_iter().flatten().flatten() {
            let Some(metadata) = entry.metadata().ok().filter(|metadata| metadata.dev() == device) else {
                continue;
            };
            let changed = SystemTime::UNIX_EPOCH + Duration::from_secs(metadata.ctime().unsigned_abs());
            let is_collected = COLLECTED.iter().any(|name| dir.ends_with(name));
            if is_collected && changed + OVERDUE_AFTER > SystemTime::now() {
                continue;
            }
            files += usize::from(metadata.len() > 0 || !dir.ends_with(KEPT_VOLUMES));
            bytes += metadata.blocks() * 512;
            remaining
                .extend(Some(entry.path()).filter(|path| metadata.is_dir() && !path.ends_with(STORE_LOG)));
        }
    }
    (files, bytes)
}

fn count_series(metrics: &str) -> f64 {
    metrics.lines().filter(|line| !line.starts_with('#')).count() as f64
}

fn node_metrics(soak: &Soak, node: &str, path: &str) -> String {
    soak.cluster.k_until(&format!("get --raw /api/v1/nodes/{node}/proxy/{path}"), |_| true)
}

fn metrics(soak: &Soak, host: &str) -> String {
    if !is_server(host) {
        return node_metrics(soak, host, "metrics");
    }
    let kubeconfig = format!("--kubeconfig={}", soak.cluster.kubeconfig().display());
    let server = format!("--server=https://{}:6443", soak.daemons.address(host));
    let kubectl = tools::kubectl().to_str().expect("a path");
    wait::until("the metrics are served", || {
        let output = soak.cluster.on(host, &[kubectl, &kubeconfig, &server, "get", "--raw", "/metrics"]);
        if output.status.success() { Ok(text(&output)) } else { Err(text(&output)) }
    })
}

fn measure_requests(soak: &Soak, add: &mut impl FnMut(Measure, &str, f64)) {
    let median = |request: &dyn Fn(usize)| {
        let time = |n| {
            let began = Instant::now();
            request(n);
            began.elapsed()
        };
        let mut times: Vec<_> = (0..TIMED_REQUESTS).map(time).collect();
        times.sort();
        times[TIMED_REQUESTS / 2].as_secs_f64() * 1e3
    };
    let path = "/api/v1/namespaces/shop/configmaps/settings";
    add(Measure::RequestTime, "get", median(&|_| drop(soak.admin.get(path))));
    add(
        Measure::RequestTime,
        "patch",
        median(&|n| drop(soak.admin.patch(path, &json!({"data": {"n": n.to_string()}})))),
    );
    add(Measure::RequestTime, "list of pods", median(&|_| drop(soak.admin.list("/api/v1/pods"))));
}
