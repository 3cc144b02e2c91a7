//! Probes of running containers, with their events and metrics.

use std::net::IpAddr;
use std::sync::Arc;

use runtime::Runtime;

use crate::common::events::EventRecorder;
use crate::common::metrics::{ProbeLabels, Probes};
use crate::containers::probe;
use crate::pod::input::{Input, ProbeKind};
use crate::pod::spec;
use crate::pod::state::{Instance, PodState};
use crate::pod::workers::Inbox;

/// Probes the containers of a node's pods.
#[derive(Clone)]
pub struct Prober {
    pub runtime: Arc<Runtime>,
    pub events: EventRecorder,
    pub counters: Arc<Probes>,
    pub node_ip: IpAddr,
}

impl Prober {
    /// Probes `instance` of container `i` until the future is dropped. Sends changed results to `inbox`.
    pub fn run(
        &self,
        inbox: Inbox,
        state: &PodState,
        i: usize,
        instance: Instance,
        kind: ProbeKind,
    ) -> impl Future<Output = ()> + Send + 'static {
        let events = self.events.clone();
        let counters = self.counters.clone();
        let pod = state.pod.clone();
        let container = state.containers[i].spec.clone();
        let target = probe::Target {
            runtime: self.runtime.clone(),
            container: container.clone(),
            id: instance.id.clone(),
            started_at: instance.started_at,
            pod_ip: state.ips.first().copied().unwrap_or(self.node_ip),
            kind,
        };
        async move {
            let report = |healthy, message| {
                inbox.send(Input::Probed { id: instance.id.clone(), kind, healthy, message });
            };
            let event = |reason, message| events.pod(&pod, Some(&container), true, reason, message);
            let count = |healthy: bool| {
                let labels = ProbeLabels {
                    container: container.name.clone(),
                    namespace: spec::namespace(&pod).to_owned(),
                    pod: spec::name(&pod).to_owned(),
                    kind: kind.name(),
                    result: if healthy { "successful" } else { "failed" },
                };
                counters.count(spec::uid(&pod), labels);
            };
            probe::run(target, report, event, count).await;
        }
    }
}
