//! Allocation of resources for in-place resizes. Pods request them here, and each decision takes effect before the next
//! request is handled. Deferred requests are retried whenever another pod releases resources.

use std::cmp::Reverse;

use k8s_openapi::api::core::v1::Pod;
use tokio::sync::mpsc;

use crate::pod::input::Input;
use crate::pod::workers::{PodView, PodWorkers, WorkerHandle};
use crate::pod::{qos, spec, total};

/// Message about a pod's resources.
pub enum AllocationRequest {
    /// The pod requests other resources than those allocated to it.
    Resize(WorkerHandle),
    /// A pod needs fewer resources than before.
    Released,
}

/// Amount of CPU and memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amount {
    pub cpu_milli: i64,
    pub memory_bytes: i64,
}

impl Amount {
    /// Total requests of `pod`.
    fn requested_by(pod: &Pod) -> Amount {
        let requests = total::requests(pod);
        Amount {
            cpu_milli: requests.get("cpu").map_or(0, api::formats::quantity::Quantity::milli_value),
            memory_bytes: requests.get("memory").map_or(0, api::formats::quantity::Quantity::value),
        }
    }
}

/// Handles requests until all their senders are gone. `capacity`: allocatable resources of the node.
pub async fn run(
    workers: PodWorkers,
    capacity: Amount,
    mut requests: mpsc::UnboundedReceiver<AllocationRequest>,
) {
    let mut deferred: Vec<WorkerHandle> = Vec::new();
    while let Some(first) = requests.recv().await {
        let mut next = Some(first);
        while let Some(request) = next {
            if let AllocationRequest::Resize(worker) = request {
                // The pod may have a new worker.
                deferred.retain(|known| uid(known) != uid(&worker));
                deferred.push(worker);
            }
            next = requests.try_recv().ok();
        }
        if !deferred.is_empty() {
            deferred = allocate(&workers, capacity, deferred).await;
        }
    }
}

fn uid(worker: &WorkerHandle) -> String {
    worker.view.borrow().state.uid().to_owned()
}

/// Decides about the requests of all `pending` pods. Returns those whose request is deferred.
async fn allocate(
    workers: &PodWorkers,
    capacity: Amount,
    mut pending: Vec<WorkerHandle>,
) -> Vec<WorkerHandle> {
    // An error means that the worker has ended.
    pending.retain(|worker| worker.view.has_changed().is_ok());
    pending.sort_by_key(|worker| rank(&worker.view.borrow()));
    let mut deferred = Vec::new();
    for worker in pending {
        let view = worker.view.borrow().clone();
        let Some(requested) = view.state.resize.requested.clone() else { continue };
        let others: Vec<Amount> = workers
            .views()
            .iter()
            .filter(|v| v.state.uid() != view.state.uid() && !v.has_ended())
            .map(allocated)
            .chain(workers.admitted().iter().map(|pod| Amount::requested_by(pod)))
            .collect();
        let result = decide(Amount::requested_by(&requested), allocated(&view), &others, capacity);
        let generation = requested.metadata.generation;
        let fits = result.is_ok();
        worker.send(Input::ResizeDecided { generation, result });
        if !fits {
            deferred.push(worker);
            continue;
        }
        let is_applied = |v: &PodView| {
            let requested = v.state.resize.requested.as_ref();
            requested.is_none_or(|requested| requested.metadata.generation != generation)
        };
        // A worker that has ended holds no resources.
        let _ = worker.view.clone().wait_for(is_applied).await;
    }
    deferred
}

fn allocated(view: &PodView) -> Amount {
    Amount::requested_by(&view.state.pod)
}

/// Order of the requests: reductions first, then by priority and QoS class.
fn rank(view: &PodView) -> impl Ord + use<> {
    let pod = &view.state.pod;
    let requested = view.state.resize.requested.as_deref().map(Amount::requested_by).unwrap_or_default();
    let current = Amount::requested_by(pod);
    let grows = requested.cpu_milli > current.cpu_milli || requested.memory_bytes > current.memory_bytes;
    let priority = spec::spec(pod).priority.unwrap_or(0);
    (grows, Reverse(priority), qos::class(pod) != qos::Class::Guaranteed)
}

/// Returns whether a pod can have `new` instead of `current`, beside `others`. The error has Kubernetes' wording.
fn decide(new: Amount, current: Amount, others: &[Amount], capacity: Amount) -> Result<(), String> {
    type Getter = fn(&Amount) -> i64;
    let resources: [(&str, Getter); 2] = [("cpu", |a| a.cpu_milli), ("memory", |a| a.memory_bytes)];
    for (name, amount) in resources {
        let requested = amount(&new);
        let capacity = amount(&capacity);
        let used: i64 = others.iter().map(amount).sum();
        if requested > amount(&current) && requested + used > capacity {
            return Err(format!(
                "Node didn't have enough resource: {name}, requested: {requested}, used: {used}, capacity: {capacity}"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use k8s_openapi::api::core::v1::PodStatus;
    use serde_json::json;
    use tokio::sync::watch;

    use super::*;
    use crate::pod::state::PodState;
    use crate::pod::workers::{Inbox, Message};

    fn pod(uid: &str, cpu: &str) -> Arc<Pod> {
        let container = json!({"name": "a", "resources": {"requests": {"cpu": cpu}}});
        let metadata = json!({"name": uid, "uid": uid, "generation": 2});
        let pod = json!({"metadata": metadata, "spec": {"containers": [container]}});
        Arc::new(serde_json::from_value(pod).unwrap())
    }

    #[tokio::test]
    async fn resizes_respect_reservations_of_admitted_pods() {
        for (critical, fits) in [("300m", true), ("301m", false)] {
            let workers = PodWorkers::default();
            workers.reserve(pod("critical", critical));
            let mut state = PodState::new(pod("grows", "100m"), jiff::Timestamp::now());
            state.resize.requested = Some(pod("grows", "700m"));
            let view = PodView { state: Arc::new(state.clone()), status: Arc::new(PodStatus::default()) };
            let (changes, view) = watch::channel(view);
            let (inbox, mut messages) = Inbox::new();
            let worker = async {
                let Some(Message::Input(Input::ResizeDecided { result, .. })) = messages.recv().await else {
                    panic!("no decision")
                };
                state.resize.requested = None;
                changes.send_modify(|view| view.state = Arc::new(state));
                result.is_ok()
            };
            let capacity = Amount { cpu_milli: 1000, memory_bytes: 0 };
            let pending = vec![WorkerHandle { inbox, view }];
            let (deferred, allocated) = tokio::join!(allocate(&workers, capacity, pending), worker);
            assert_eq!((deferred.is_empty(), allocated), (fits, fits), "{critical}");
        }
    }

    #[test]
    fn resizes_are_limited_by_free_resources() {
        let a = |cpu_milli, memory_bytes| Amount { cpu_milli, memory_bytes };
        let cases = [
            (a(500, 10), a(100, 10), vec![a(500, 80)], None),
            (
                a(501, 10),
                a(100, 10),
                vec![a(500, 80)],
                Some("cpu, requested: 501, used: 500, capacity: 1000"),
            ),
            (
                a(100, 21),
                a(100, 20),
                vec![a(0, 50), a(0, 30)],
                Some("memory, requested: 21, used: 80, capacity: 100"),
            ),
            // As in Kubernetes 1.36, a request beyond the node's capacity also waits: the capacity may grow.
            (a(1001, 10), a(100, 10), vec![], Some("cpu, requested: 1001, used: 0, capacity: 1000")),
            // A full node still accepts a reduction.
            (a(900, 10), a(1000, 10), vec![a(500, 10)], None),
        ];
        for (new, current, others, shortage) in cases {
            let expected = shortage.map_or(Ok(()), |s| Err(format!("Node didn't have enough resource: {s}")));
            assert_eq!(decide(new, current, &others, a(1000, 100)), expected);
        }
    }
}
