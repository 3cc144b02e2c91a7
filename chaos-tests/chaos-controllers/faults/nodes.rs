//! Model of scheduler, kubelets and storage driver. Annotations of the objects control it: see `scenarios/defaults.yaml`.

use std::collections::BTreeMap;
use std::time::Duration;

use api::json::{Value, get, has, int, items, json, set, set_default};
use api::meta;
use api::writes::delete::DeleteOptions;
use fake_api::{Author, Object, Store};
use jiff::Timestamp;

use crate::clock;

/// Time for which a pod is pending, runs until its outcome, or terminates.
const PHASE: Duration = Duration::from_secs(1);
const HEARTBEAT_S: u64 = 10;

#[derive(Default)]
pub struct Nodes {
    /// Start of each phase, by the uid of its pod.
    since: BTreeMap<(String, &'static str), Duration>,
}

impl Nodes {
    pub fn run_tick(&mut self, store: &Store) {
        let edit = |plural: &str, object: &Object, change: &mut dyn FnMut(&mut Value)| {
            store.edit(
                Author::Model,
                &store.target(plural, meta::namespace(&object.value), object.name()),
                change,
            );
        };
        store.list("pods").iter().for_each(|pod| self.run_pod(store, pod));
        for attachment in
            store.list("volumeattachments").iter().filter(|a| a.value["status"]["attached"] != true)
        {
            edit("volumeattachments", attachment, &mut |attachment| set(attachment, "status.attached", true));
        }
        if clock::now().as_millis().is_multiple_of(u128::from(HEARTBEAT_S) * 1000) {
            for lease in
                store.list("leases").iter().filter(|lease| has(&lease.value, "metadata.annotations.renewed"))
            {
                edit("leases", lease, &mut |lease| {
                    set(lease, "spec.renewTime", meta::micro_time(Timestamp::now()))
                });
            }
        }
    }

    fn run_pod(&mut self, store: &Store, pod: &Object) {
        let outcome = pod.text("metadata.annotations.outcome");
        let phase = match pod.text("status.phase") {
            _ if int(&pod.value, "metadata.deletionGracePeriodSeconds").is_some_and(|grace| grace > 0) => {
                "Terminating"
            }
            "Pending" if !meta::is_deleting(&pod.value) => "Pending",
            "Running" if !outcome.is_empty() => "Running",
            _ => return,
        };
        let since =
            *self.since.entry((pod.text("metadata.uid").to_owned(), phase)).or_insert_with(clock::now);
        let is_stuck = phase == "Terminating" && has(&pod.value, "metadata.annotations.stuck");
        if clock::now() < since + PHASE || is_stuck {
            return;
        }
        let target = store.target("pods", meta::namespace(&pod.value), pod.name());
        store.edit(Author::Model, &target, &mut |pod| match phase {
            "Pending" => start(pod),
            "Running" => set_phase(pod, outcome),
            _ if pod["status"]["phase"] == "Succeeded" => {}
            _ => set_phase(pod, "Failed"),
        });
        if phase == "Terminating" {
            let options = DeleteOptions { grace_period_seconds: Some(0), ..DeleteOptions::default() };
            store.delete(Author::Model, &target, &options).expect("the pod exists");
        }
    }
}

/// Binds the pod to the node of its affinity or to `n1`, and lets it run.
fn start(pod: &mut Value) {
    let terms = get(
        pod,
        "spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms",
    );
    let node = terms[0]["matchFields"][0]["values"][0].as_str().unwrap_or("n1").to_owned();
    let ip = pod["metadata"]["annotations"]["ip"].as_str().unwrap_or("10.244.0.9").to_owned();
    set_default(pod, "spec.nodeName", node);
    set(pod, "status.podIPs", json!([{"ip": ip}]));
    set(pod, "status.podIP", ip);
    set_phase(pod, "Running");
}

fn set_phase(pod: &mut Value, phase: &str) {
    let now = meta::time(Timestamp::now());
    let ready = if phase == "Running" { "True" } else { "False" };
    let mut conditions = items(pod, "status.conditions").to_vec();
    conditions.retain(|condition| condition["type"] != "Ready");
    conditions.push(json!({"type": "Ready", "status": ready, "lastTransitionTime": now}));
    set(pod, "status.conditions", conditions);
    set(pod, "status.phase", phase);
}
