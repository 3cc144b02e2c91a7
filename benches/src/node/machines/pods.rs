//! Rows of pods, probes, metrics, Jobs and volumes.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use test_support::wait;

use super::api::{self, create, delete};
use super::node::Meter;
use super::results::{Sample, Unit};
use super::{REGISTRY, Turn};

/// Name of the pod in rows that have only one.
pub const POD: &str = "work";
/// Command of all pods. It is ready after it has a handler for SIGTERM.
const SERVER: &str =
    "trap 'exit 0' TERM; echo started; hostname >/tmp/index.html; busybox httpd -f -h /tmp & wait";
/// Number of pods behind each Service of `density`.
const GROUP: usize = 10;

impl Turn<'_> {
    /// Returns a pod with a web server. `container` and `spec` add or replace fields.
    pub fn pod(&self, name: &str, container: Value, spec: Value) -> Value {
        let merge = |mut object: Value, fields: Value| {
            fields.as_object().into_iter().flatten().for_each(|(key, value)| object[key] = value.clone());
            object
        };
        let main = json!({"name": "main", "image": format!("{REGISTRY}/busybox:1"), "command": ["sh", "-c", SERVER]});
        let spec =
            merge(json!({"nodeName": self.node.machine.name, "containers": [merge(main, container)]}), spec);
        json!({"metadata": {"name": name}, "spec": spec})
    }

    /// Creates pods, and waits until they are reported as Running.
    pub fn start(&self, pods: &[Value]) -> Result<()> {
        let requests = Vec::from_iter(pods.iter().map(|pod| create("pods", pod)));
        let names = BTreeSet::from_iter(pods.iter().map(name));
        self.api.send_and_wait(&requests, "pods", pods.len(), |event| {
            event["object"]["status"]["phase"] == "Running" && names.contains(name(&event["object"]))
        })
    }

    /// Deletes pods, and waits until the API has removed them.
    pub fn remove(&self, pods: &[Value]) -> Result<()> {
        let requests = Vec::from_iter(pods.iter().map(|pod| delete("pods", name(pod))));
        self.api.send_and_wait(&requests, "pods", pods.len(), |event| event["type"] == "DELETED")
    }

    /// Waits until the web servers of exactly `count` pods run. Returns a process of each.
    pub fn servers(&self, count: usize) -> Vec<u32> {
        let found = || wait::check(self.node.containers(), |found| found.len() == count);
        wait::until(&format!("{count} containers run"), found).into_values().collect()
    }

    /// Requests an endpoint of the node's kubelet API.
    pub fn scrape(&self, endpoint: &str) -> Result<String> {
        self.api.get(&format!("/api/v1/nodes/{}/proxy{endpoint}", self.node.machine.name))
    }

    /// Returns the node's memory after a wait of two periods, and its CPU time during that wait.
    fn rest(&self, period: u64) -> Result<[f64; 2]> {
        let meter = Meter::start(self.node)?;
        sleep(Duration::from_secs(2 * period));
        let cpu = meter.cpu()?;
        Ok([self.node.memory(), cpu])
    }

    /// Like [`Turn::rest`]. Checks by the kernel's count of connections that each pod was probed, and returns that count, too.
    fn probed_rest(&self, count: usize, period: u64) -> Result<([f64; 2], f64)> {
        let servers = self.servers(count);
        let connections = || servers.iter().map(|pid| accepted_connections(*pid)).collect::<Result<Vec<_>>>();
        let (before, figures, after) = (connections()?, self.rest(period)?, connections()?);
        let missed = before.iter().zip(&after).filter(|(before, after)| before == after).count();
        ensure!(missed == 0, "{missed} of {count} pods had no probe in two periods");
        Ok((figures, after.iter().sum::<f64>() - before.iter().sum::<f64>()))
    }

    /// Starts pods. Returns the time until they are Running, and the CPU time until all `total` pods of the node are ready.
    fn start_until_ready(&self, pods: &[Value], total: usize) -> Result<[f64; 2]> {
        let meter = Meter::start(self.node)?;
        self.start(pods)?;
        let elapsed = meter.elapsed();
        self.api.send_and_wait(&[], "pods", total, |event| has_condition(event, "Ready"))?;
        Ok([elapsed, meter.cpu()?])
    }

    fn probed_pods(&self, count: usize, kind: &str, action: Value, period: u64) -> Vec<Value> {
        let container =
            json!({"readinessProbe": {kind: action, "periodSeconds": period, "timeoutSeconds": 5}});
        (0..count).map(|n| self.pod(&format!("pod-{n}-x"), container.clone(), Value::Null)).collect()
    }
}

fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}

fn has_condition(event: &Value, kind: &str) -> bool {
    let mut conditions = event["object"]["status"]["conditions"].as_array().into_iter().flatten();
    conditions.any(|condition| condition["type"] == kind && condition["status"] == "True")
}

/// Returns the number of TCP connections that the network namespace of a process has accepted.
fn accepted_connections(pid: u32) -> Result<f64> {
    let counters =
        std::fs::read_to_string(format!("/proc/{pid}/net/snmp")).context("a container has ended")?;
    let tcp = counters.lines().rfind(|line| line.starts_with("Tcp:"));
    Ok(tcp.and_then(|line| line.split(' ').nth(6)).context("no PassiveOpens")?.parse()?)
}

/// Waits until the node is ready and has the image, and runs a first pod.
pub fn warm_up(turn: &Turn<'_>) -> Result<()> {
    wait::until("the node is ready", || {
        let node = turn.api.get(&format!("/api/v1/nodes/{}", turn.node.machine.name)).unwrap_or_default();
        let event = json!({"object": serde_json::from_str::<Value>(&node).unwrap_or_default()});
        if has_condition(&event, "Ready") { Ok(()) } else { Err(turn.node.last_logs()) }
    });
    let pod = [turn.pod(POD, Value::Null, Value::Null)];
    turn.start(&pod).with_context(|| turn.node.last_logs())?;
    turn.servers(1);
    wait::until("exec works", || turn.api.exec_true(POD));
    turn.remove(&pod)
}

pub fn idle(turn: &mut Turn<'_>) -> Result<()> {
    if turn.scale == 1 {
        let period = turn.args.size(5, 1);
        let [memory, cpu] = turn.rest(period)?;
        turn.samples.push(Sample::new(
            "memory; CPU time per second",
            "idle",
            Unit::Bytes,
            [memory, cpu / (2 * period) as f64],
        ));
    }
    Ok(())
}

pub fn with_metrics(turn: &mut Turn<'_>) -> Result<()> {
    let (count, period) = (turn.size(10, 1), turn.args.size(2, 1));
    let (pods, size) =
        (turn.probed_pods(count, "httpGet", json!({"port": 80}), period), &format!("{count} pods"));
    let figures = turn.start_until_ready(&pods, count)?;
    turn.samples.push(Sample::new("start pods", size, Unit::Seconds, figures));
    let ([memory, cpu], probes) = turn.probed_rest(count, period)?;
    turn.samples.push(Sample::new(
        "memory; CPU time per HTTP probe",
        size,
        Unit::Bytes,
        [memory, cpu / probes],
    ));
    for endpoint in ["/stats/summary", "/metrics/cadvisor", "/metrics/resource"] {
        let check = |body: String| {
            let missing = pods.iter().find(|pod| !body.contains(name(pod)));
            missing.map_or(Ok(()), |pod| Err(anyhow::anyhow!("{endpoint} lacks {}", name(pod))))
        };
        wait::until("the metrics have all pods", || check(turn.scrape(endpoint)?));
        for _ in 0..turn.args.size(5, 1) {
            check(turn.time(endpoint, size, |turn| turn.scrape(endpoint))?)?;
        }
    }
    turn.time("delete pods", size, |turn| turn.remove(&pods))?;
    ensure!(turn.node.containers().is_empty(), "containers of deleted pods still run");
    Ok(())
}

pub fn exec_probes(turn: &mut Turn<'_>) -> Result<()> {
    let count = turn.size(1, 1);
    let pods = turn.probed_pods(count, "exec", json!({"command": ["wget", "-qO-", "http://127.0.0.1/"]}), 1);
    turn.start_until_ready(&pods, count)?;
    let ([_, cpu], probes) = turn.probed_rest(count, 1)?;
    turn.samples.push(Sample::time(
        "CPU time per exec probe",
        &format!("{count} pods"),
        f64::NAN,
        cpu / probes,
    ));
    turn.remove(&pods)
}

pub fn job(turn: &mut Turn<'_>) -> Result<()> {
    let count = turn.size(10, 1);
    let pod = turn.pod(POD, json!({"command": ["echo", "done"]}), json!({"restartPolicy": "Never"}));
    let spec = json!({"completions": count, "parallelism": 10, "template": {"spec": pod["spec"]}});
    let job = [create("jobs", &json!({"metadata": {"name": POD}, "spec": spec}))];
    turn.time("a Job", &format!("{count} completions"), |turn| {
        turn.api.send_and_wait(&job, "jobs", 1, |event| has_condition(event, "Complete"))
    })?;
    let list: Value = serde_json::from_str(&turn.api.get(&api::path("pods"))?)?;
    let pods = list["items"].as_array().context("a list")?;
    ensure!(pods.len() == count, "the Job has run {} pods, not {count}", pods.len());
    for pod in pods {
        let log = turn.api.get(&format!("{}/{}/log", api::path("pods"), name(pod)))?;
        ensure!(log == "done\n", "a pod of the Job has written {log:?}");
    }
    turn.api.send_and_wait(&[delete("jobs", POD)], "pods", count, |event| event["type"] == "DELETED")
}

pub fn volumes(turn: &mut Turn<'_>) -> Result<()> {
    let names = Vec::from_iter((0..turn.size(5, 1)).map(|n| format!("map-{n:02}")));
    let each = |object: fn(&String) -> Value| Vec::from_iter(names.iter().map(object));
    let maps = each(|name| json!({"metadata": {"name": name}, "data": {"key": name}}));
    turn.api.send(&Vec::from_iter(maps.iter().map(|map| create("configmaps", map))))?;
    let mounts = each(|name| json!({"name": name, "mountPath": format!("/maps/{name}")}));
    let volumes = each(|name| json!({"name": name, "configMap": {"name": name}}));
    let pod = [turn.pod(POD, json!({"volumeMounts": mounts}), json!({"volumes": volumes}))];
    turn.time("start a pod with ConfigMaps", &format!("{} volumes", names.len()), |turn| turn.start(&pod))?;
    ensure!(turn.api.sh(POD, "cat /maps/*/key")? == names.concat(), "the volumes have other contents");
    turn.remove(&pod)?;
    turn.api.send(&Vec::from_iter(names.iter().map(|name| delete("configmaps", name))))
}

/// Measures the cost of one pod among `count`. Memory and the CPU time of probes exclude those of the empty node.
pub fn density(turn: &mut Turn<'_>, count: usize, has_services: bool) -> Result<()> {
    let period = turn.args.size(5, 1);
    let idle = turn.rest(period)?;
    let mut pods = turn.probed_pods(count + 1, "httpGet", json!({"port": 80}), period);
    for (n, pod) in pods.iter_mut().enumerate() {
        pod["metadata"]["labels"] = json!({"group": format!("group-{}", n % count / GROUP)});
    }
    let (pods, extra) = pods.split_at(count);
    let groups = if has_services { count.div_ceil(GROUP) } else { 0 };
    let groups = Vec::from_iter((0..groups).map(|n| format!("group-{n}")));
    turn.api.send(&Vec::from_iter(groups.iter().flat_map(|group| service_and_policy(group))))?;
    let per_pod = |figures: [f64; 2]| figures.map(|figure| figure / count as f64);
    let figures = turn.start_until_ready(pods, count)?;
    turn.samples.push(Sample::new("start all, per pod", "", Unit::Seconds, per_pod(figures)));
    if let Some(last) = groups.last() {
        let get =
            |from: &Value| turn.api.sh(name(from), &format!("busybox timeout 1 wget -qO- http://{last}/"));
        wait::until("a pod reaches the Service of its group", || get(&pods[count - 1]));
        ensure!(groups.len() == 1 || get(&pods[0]).is_err(), "a policy admits a pod of another group");
    }
    let ([memory, cpu], probes) = turn.probed_rest(count, period)?;
    let figures = [(memory - idle[0]) / count as f64, (cpu - idle[1]) / probes];
    turn.samples.push(Sample::new("memory per pod; CPU time per probe", "", Unit::Bytes, figures));
    for _ in 0..turn.args.size(9, 1) {
        turn.time("start one more pod", "", |turn| turn.start(extra))?;
        turn.servers(count + 1);
        turn.time("delete that pod", "", |turn| turn.remove(extra))?;
    }
    let meter = Meter::start(turn.node)?;
    turn.remove(pods)?;
    turn.samples.push(Sample::new(
        "delete all, per pod",
        "",
        Unit::Seconds,
        per_pod([meter.elapsed(), meter.cpu()?]),
    ));
    ensure!(turn.node.containers().is_empty(), "containers of deleted pods still run");
    let requests =
        groups.iter().flat_map(|group| ["services", "networkpolicies"].map(|kind| delete(kind, group)));
    turn.api.send(&Vec::from_iter(requests))
}

/// Returns the creation of a group's Service, and of a policy that admits only the group.
fn service_and_policy(group: &str) -> [api::Request; 2] {
    let selector = json!({"matchLabels": {"group": group}});
    [
        ("services", json!({"selector": {"group": group}, "ports": [{"port": 80}]})),
        (
            "networkpolicies",
            json!({"podSelector": selector, "ingress": [{"from": [{"podSelector": selector}]}]}),
        ),
    ]
    .map(|(resource, spec)| create(resource, &json!({"metadata": {"name": group}, "spec": spec})))
}
