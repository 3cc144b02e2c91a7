//! Routes about the agent and its pods: `/pods`, `/runningpods`, `/metrics`, `/metrics/probes`.

use http::{Response, StatusCode};
use k8s_openapi::api::core::v1::Pod;
use prometheus::{Encoder, TextEncoder};
use runtime::ContainerState;
use serde_json::{Value, json};

use super::Server;
use super::response::{self, Body, text};
use super::stats::{self, Text};
use crate::pod::spec;

/// All pods of the node, static ones included, with the node's current view of their status.
pub fn pods(server: &Server) -> Response<Body> {
    let mut views = server.workers.views();
    views.sort_by_key(|v| spec::display(&v.state.pod));
    let items =
        views.into_iter().map(|v| Pod { status: Some((*v.status).clone()), ..(*v.state.pod).clone() });
    list(json!(items.collect::<Vec<_>>()))
}

/// Pods with running containers, according to the runtime.
pub fn running_pods(server: &Server) -> Response<Body> {
    let containers = server.runtime.containers();
    let sandboxes = server.runtime.sandboxes().into_iter().filter(|s| s.ready);
    let items = sandboxes.map(|s| {
        let own = containers.iter().filter(|c| c.sandbox_id == s.id && c.state == ContainerState::Running);
        let own: Vec<Value> =
            own.map(|c| json!({"name": c.name, "image": c.image_ref, "resources": {}})).collect();
        json!({"metadata": {"name": s.name, "namespace": s.namespace, "uid": s.id}, "spec": {"containers": own},
            "status": {}})
    });
    list(json!(items.collect::<Vec<_>>()))
}

fn list(items: Value) -> Response<Body> {
    response::json(&json!({"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items}))
}

/// Metrics of the agent.
pub async fn metrics(server: &Server) -> Response<Body> {
    let views = server.workers.views();
    let running = views.iter().filter(|v| v.state.containers.iter().any(|c| c.run.is_active())).count();
    server.metrics.running_pods.set(running as i64);
    let containers = server.runtime.containers();
    let states = [
        ("running", ContainerState::Running),
        ("created", ContainerState::Created),
        ("exited", ContainerState::Exited),
    ];
    for (name, state) in states {
        let count = containers.iter().filter(|c| c.state == state).count();
        server.metrics.running_containers.with_label_values(&[name]).set(count as i64);
    }
    let mut own = Text::default();
    own.family("kubelet_node_name", "gauge", "The node's name. The count is always 1.");
    own.sample("kubelet_node_name", &[("node", server.stats.node_name.as_str())], 1.0, None);
    let mut out = own.finish();
    out.extend(stats::process());
    out.extend(stats::volumes(&server.stats));
    match TextEncoder::new().encode(&server.registry.gather(), &mut out) {
        Ok(()) => response::metrics(out),
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
    }
}

/// Numbers of successful and failed probes of the current pods.
pub fn probes(server: &Server) -> Response<Body> {
    const NAME: &str = "prober_probe_total";
    let mut text = Text::default();
    text.family(
        NAME,
        "counter",
        "Cumulative number of a liveness, readiness or startup probe for a container by result.",
    );
    for (uid, labels, count) in server.metrics.probes.all() {
        let labels = [
            ("container", labels.container.as_str()),
            ("namespace", labels.namespace.as_str()),
            ("pod", labels.pod.as_str()),
            ("pod_uid", uid.as_str()),
            ("probe_type", labels.kind),
            ("result", labels.result),
        ];
        text.sample(NAME, &labels, count as f64, None);
    }
    response::metrics(text.finish())
}
