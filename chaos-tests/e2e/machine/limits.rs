//! Limits with cgroup v2 only, as the processes of pods experience them.

use serde_json::json;
use test_support::wait;

use super::node::Node;
use super::pods::{IDLE, Pod, pod};

const BUSY: &str = "while :; do :; done";

/// Returns a command whose process fills a buffer of this size.
pub fn allocate(mebibytes: u32) -> String {
    format!("dd if=/dev/zero of=/dev/null count=1 bs={mebibytes}M 2>/dev/null")
}

/// The kernel kills the whole container when one process exceeds the limit. A resize raises it.
pub fn memory(node: &Node) {
    let limit = |amount: &str| json!({"limits": {"memory": amount}});
    let script = format!("{} && echo within; {}; sleep 10; echo survived", allocate(16), allocate(64));
    let (log, reason) = node.complete(pod("greedy", &script).with("resources", limit("32Mi")));
    assert!(
        log.starts_with("within") && !log.contains("survived") && reason == "OOMKilled",
        "{reason}: {log}"
    );

    node.start(&[pod("resized", IDLE).with("resources", limit("32Mi"))]);
    let mut resized: serde_json::Value =
        serde_json::from_str(&node.k("get pod resized -o json")).expect("JSON");
    resized["spec"]["containers"][0]["resources"]["limits"]["memory"] = json!("128Mi");
    resized["metadata"]["resourceVersion"].take();
    let file = node.machine.path("resized.json");
    std::fs::write(&file, resized.to_string()).expect("a file");
    node.k(&format!("replace --raw /api/v1/namespaces/default/pods/resized/resize -f {}", file.display()));
    node.exec_until("resized", "grep -x 134217728 /sys/fs/cgroup/memory.max");
    node.exec("resized", &allocate(64));
}

/// A busy process gets no more than its limit, and the node reports that it waits.
pub fn cpu(node: &Node) {
    node.start(&[pod("limited", IDLE).with("resources", json!({"limits": {"cpu": "200m"}}))]);
    let times = node.exec("limited", &format!("time -f '%e %U %S' timeout 10 sh -c '{BUSY}' || true"));
    let last_line = times.lines().last().unwrap_or_default();
    let seconds: Vec<f64> = last_line.split(' ').map(|number| number.parse().expect(&times)).collect();
    let share = (seconds[1] + seconds[2]) / seconds[0];
    assert!(share > 0.0 && share < 0.3, "{times}");
    node.exec("limited", "grep '^nr_throttled [1-9]' /sys/fs/cgroup/cpu.stat");
    node.report("stats/summary", r#""psi""#);
}

/// Busy pods share the CPU by their requests, across QoS classes.
pub fn cpu_shares(node: &Node) {
    let pods = [
        ("best-effort", json!({})),
        ("guaranteed", json!({"limits": {"cpu": "300m", "memory": "32Mi"}})),
        ("burstable", json!({"requests": {"cpu": "600m"}})),
    ];
    let mut script = String::new();
    for (name, resources) in pods {
        node.start(&[pod(name, BUSY).with("resources", resources)]);
        let uid = node.k(&format!("get pod {name} -o jsonpath={{.metadata.uid}}"));
        let cgroup = node.machine.sh(&format!("find /sys/fs/cgroup/trireme/kubepods -name 'pod{uid}'"));
        script += &format!("sed -n 's/^usage_usec //p' {cgroup}/cpu.stat\n");
    }
    let seconds = || -> Vec<f64> {
        node.machine.sh(&script).lines().map(|line| line.parse::<f64>().expect("a number") / 1e6).collect()
    };
    let before = seconds();
    let used = wait::until_emulated("the pods use 10 s of CPU time", || {
        let used: Vec<f64> = seconds().iter().zip(&before).map(|(now, before)| now - before).collect();
        wait::check(used, |used| used.iter().sum::<f64>() > 10.0)
    });
    let shares: Vec<f64> = used.iter().map(|seconds| seconds / used.iter().sum::<f64>()).collect();
    assert!(shares[0] < 0.1 && shares[1] > 0.2 && shares[2] > 0.5, "{shares:?}");
}

/// A pod cannot start more processes than `podMaxPids`.
pub fn processes(node: &Node) {
    node.restart_with("machine: {podMaxPids: 20}");
    let (log, _) = node.complete(pod("forking", "for n in $(seq 40); do sleep 100 & echo $n; done"));
    let started = log.lines().filter(|line| line.parse::<u32>().is_ok()).count();
    assert!(log.contains("can't fork") && (15..20).contains(&started), "{log}");
}

/// A pod gets the huge pages that it requests, and no others.
pub fn huge_pages(node: &Node) {
    let with_pages = |name: &str| {
        pod(name, IDLE).with_programs().with_volume("huge", json!({"hostPath": {"path": "/dev/hugepages"}}))
    };
    let limits = json!({"limits": {"hugepages-2Mi": "4Mi", "memory": "32Mi"}});
    node.start(&[with_pages("without"), with_pages("with").with("resources", limits)]);
    node.refuses("without", "/usr/bin/fallocate -l 2M /huge/a", "No space left");
    node.exec("with", "/usr/bin/fallocate -l 4M /huge/b");
    node.refuses("with", "/usr/bin/fallocate -l 2M /huge/c", "No space left");
}

/// The pod that takes the node's memory is evicted, and the others stay.
pub fn eviction(node: &Node) {
    node.restart_with(r#"machine: {evictionHard: ["memory.available<1Gi"]}"#);
    let containers = node.containers();
    let leak = format!("dd if=/dev/zero of=/memory/file bs=1M count=1000; {IDLE}");
    node.create(&[pod("leaking", &leak).with_volume("memory", json!({"emptyDir": {"medium": "Memory"}}))]);
    let status = node.k_until("get pod leaking -o jsonpath={.status}", "Evicted");
    assert!(status.contains("low on resource: memory"), "{status}");
    node.machine.until("test $(df --output=used --type=tmpfs | sort -n | tail -n 1) -lt 100000");
    node.wait_until_served();
    assert_eq!(node.containers(), containers);
}
