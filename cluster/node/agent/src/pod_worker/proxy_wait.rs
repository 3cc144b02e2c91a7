//! The wait of a deleted pod until nodes and gateways send to other pods, and its clients have had their responses.

use std::sync::Arc;
use std::time::Duration;

use api::well_known::PROXY_WAIT_PATH;
use base::Backoff;
use client::Cache;
use k8s_openapi::api::core::v1::{Pod, Service};
use kube::ResourceExt;
use prometheus::HistogramVec;
use runtime::Runtime;
use serde::Deserialize;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout_at};

use super::connections::has_clients;
use crate::common::blocking;
use crate::pod::spec;

/// Limit of the API server.
const MAX_SERVICES: usize = 32;
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Longest wait for open connections. Idle ones may never be closed.
const CONNECTIONS_LIMIT: Duration = Duration::from_secs(2);
/// Pause between two checks of the connections: the first, doubled up to the longest.
const BACKOFF: Backoff = Backoff::exact(Duration::from_millis(5), Duration::from_millis(200));

pub struct ProxyWaiter {
    pub client: kube::Client,
    pub runtime: Arc<Runtime>,
    pub services: Cache<Service>,
    /// By result.
    pub durations: HistogramVec,
}

#[derive(Default, Deserialize)]
struct Response {
    /// A Service has moved to other pods.
    withdrawn: bool,
    /// The pod's TCP ports in such Services.
    ports: Vec<u16>,
    /// Proxies that have not confirmed in time.
    missing: Vec<String>,
}

impl ProxyWaiter {
    /// Returns when the pod can be stopped, at the latest after `limit`.
    pub async fn wait(&self, pod: &Pod, limit: Duration) {
        let mut services = self.services.list_in(spec::namespace(pod));
        services.retain(|service| selects(service, pod));
        if services.is_empty() {
            return;
        }
        let services = Vec::from_iter(services.iter().take(MAX_SERVICES).map(|service| service.name_any()));
        let start = Instant::now();
        let deadline = Instant::now() + limit;
        let response = timeout_at(deadline, self.ask(pod, &services, deadline)).await;
        let Response { withdrawn, ports, missing } = response
            .unwrap_or_else(|_| Response { missing: vec!["API server".to_owned()], ..Response::default() });
        let connections_deadline = deadline.min(Instant::now() + CONNECTIONS_LIMIT);
        if timeout_at(connections_deadline, self.until_no_clients(pod, &ports)).await.is_err() {
            tracing::debug!(pod = %spec::display(pod), "stopping a pod with open connections");
        }
        let result = match (missing.is_empty(), withdrawn) {
            (true, true) => "confirmed",
            (true, false) => "not_needed",
            (false, _) => {
                let missing = missing.join(", ");
                tracing::warn!(pod = %spec::display(pod), missing, "wait for proxies timed out: stopping a pod that may still get connections");
                "timed_out"
            }
        };
        self.durations.with_label_values(&[result]).observe(start.elapsed().as_secs_f64());
    }

    /// Repeats the request until a server answers it.
    async fn ask(&self, pod: &Pod, services: &[String], deadline: Instant) -> Response {
        loop {
            // The response must arrive before the deadline.
            let timeout = deadline.saturating_duration_since(Instant::now()) * 9 / 10;
            let body = json!({
                "namespace": spec::namespace(pod), "name": spec::name(pod), "uid": spec::uid(pod),
                "services": services, "timeoutMs": timeout.as_millis() as u64,
            });
            let request =
                http::Request::post(PROXY_WAIT_PATH).header(http::header::CONTENT_TYPE, "application/json");
            let request = request.body(body.to_string().into_bytes()).expect("constant path and header");
            match self.client.request(request).await {
                Ok(response) => return response,
                // The pod is gone.
                Err(kube::Error::Api(status)) if matches!(status.code, 403 | 404) => {
                    tracing::info!(pod = %spec::display(pod), reason = status.message, "cannot wait for proxies");
                    return Response::default();
                }
                Err(error) => {
                    tracing::debug!(pod = %spec::display(pod), %error, "cannot wait for proxies, retrying")
                }
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn until_no_clients(&self, pod: &Pod, ports: &[u16]) {
        let sandbox =
            self.runtime.sandbox(spec::uid(pod)).filter(|sandbox| sandbox.ready && !ports.is_empty());
        let Some(pid) = sandbox.map(|sandbox| sandbox.pid) else { return };
        let mut backoff = BACKOFF;
        loop {
            let ports = ports.to_vec();
            match blocking::run(move || has_clients(pid, &ports)).await {
                Ok(true) => sleep(backoff.next_delay()).await,
                Ok(false) => return,
                Err(error) => {
                    return tracing::warn!(pod = %spec::display(pod), error, "cannot read the pod's connections");
                }
            }
        }
    }
}

/// Returns whether the EndpointSlices of a Service follow this pod. Those of a deleted Service do not change any more.
fn selects(service: &Service, pod: &Pod) -> bool {
    let selector = service.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    let selector =
        selector.filter(|labels| !labels.is_empty() && service.metadata.deletion_timestamp.is_none());
    selector.is_some_and(|labels| labels.iter().all(|(name, value)| pod.labels().get(name) == Some(value)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn services_select_pods_also_after_trimming() {
        let pod = serde_json::from_value(json!({"metadata": {"labels": {"a": "1", "b": "2"}}})).unwrap();
        for (service, expected) in [
            (json!({"spec": {"selector": {"a": "1"}}}), true),
            (json!({"spec": {"selector": {"a": "1", "b": "3"}}}), false),
            (json!({"spec": {"selector": {}}}), false),
            (json!({"spec": {}}), false),
            (
                json!({"metadata": {"deletionTimestamp": "2030-01-01T00:00:00Z"}, "spec": {"selector": {"a": "1"}}}),
                false,
            ),
        ] {
            let mut trimmed = serde_json::from_value(service.clone()).unwrap();
            crate::pod_settings::env::trim_service(&mut trimmed);
            assert_eq!(selects(&trimmed, &pod), expected, "{service}");
        }
    }
}
