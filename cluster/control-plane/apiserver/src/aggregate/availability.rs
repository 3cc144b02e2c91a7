//! Maintains the condition `Available` of APIServices that have a backend. The store's leader probes a backend when
//! its Service, its EndpointSlices or the APIService change, and periodically.

use base::Backoff;
use registry::pipeline::{Decoded, server_write};
use registry::write::Stored;
use std::sync::Arc;
use std::time::Duration;

use api::{Status, User};
use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt};
use store::WatchEnd;
use tokio::sync::Notify;

use super::backend::{Backend, endpoint};
use super::condition::{Availability, belongs_to_service, unreachable_reason};
use super::service::{ApiService, available, set_available};
use super::table::Aggregator;
use super::{backend_tasks, proxy};
use registry::failure::Failure;
use registry::storage::{View, WatchItem, WatchRequest};

/// Number of concurrent probes. One success is enough: some endpoints of the Service may be down.
const CONCURRENT_PROBES: usize = 5;
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of a probe's response in bytes; its body is ignored.
const MAX_RESPONSE_BYTES: usize = 4 << 20;
/// Delay after the first failed probe; doubled after each failure, up to the interval of periodic probes.
const INITIAL_BACKOFF: Duration = Duration::from_millis(5);
/// Delay before a retry when the store cannot be read or watched.
const RETRY_DELAY: Duration = Duration::from_millis(200);

pub(super) async fn task(aggregator: Arc<Aggregator>) {
    backend_tasks::run(aggregator, true, probe_periodically).await;
}

/// Probes one backend until the task is aborted.
async fn probe_periodically(aggregator: Arc<Aggregator>, backend: Arc<Backend>, changed: Arc<Notify>) {
    let max_interval = aggregator.backend_check;
    let mut backoff = Backoff::jittered(INITIAL_BACKOFF, max_interval);
    loop {
        let mut wait = max_interval;
        match aggregator.writer.store.local_view().await {
            Ok(view) => {
                let events = events(&aggregator, &backend, &view);
                let availability = check_backend(&backend, &view).await;
                drop(view);
                let written = write_condition(&aggregator, &backend.name, &availability).await;
                if let Err(status) = &written {
                    tracing::warn!(api_service = backend.name, "availability: {status}");
                }
                // Changes in the store end the wait early; a recovery of the backend itself is found only by probing
                // again.
                if written.is_err() || availability.reason == "FailedDiscoveryCheck" {
                    wait = backoff.next_delay();
                } else {
                    backoff.reset();
                }
                tokio::select! {
                    () = wait_for_event(events) => {}
                    () = changed.notified() => {}
                    () = tokio::time::sleep(wait) => {}
                }
            }
            Err(_) => tokio::time::sleep(RETRY_DELAY).await,
        }
    }
}

/// Waits for the next event. If the watch has ended or the store is stopping, returns after a pause.
async fn wait_for_event(events: Option<impl Stream<Item = ()>>) {
    let Some(events) = events else { return tokio::time::sleep(RETRY_DELAY).await };
    tokio::pin!(events);
    if events.next().await.is_none() {
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Watches the backend's Service and EndpointSlices from a view on. The stream ends when a watch ends.
fn events(
    aggregator: &Arc<Aggregator>,
    backend: &Backend,
    view: &View,
) -> Option<impl Stream<Item = ()> + Send + use<>> {
    let at = backend.address.service.clone();
    let watch = |prefix: String| {
        aggregator.writer.store.follow(WatchRequest { prefix, from: view.revision(), field: None }).ok()
    };
    let key = format!("/core/services/{}/{}", at.namespace, at.name);
    let services = watch(key.clone())?;
    let slices = watch(format!("/discovery.k8s.io/endpointslices/{}/", at.namespace))?;
    let is_relevant = move |item| match item {
        Ok(WatchItem::Event(event)) => {
            let object = &event.object;
            let is_ours = *object.key == *key
                || belongs_to_service(object, &at.name)
                || event.previous.as_ref().is_some_and(|before| belongs_to_service(before, &at.name));
            is_ours.then_some(())
        }
        _ => None,
    };
    // If one of the two watches ends, the merged stream ends.
    let is_open = |item: &Result<WatchItem, WatchEnd>| std::future::ready(item.is_ok());
    let ended = || futures::stream::once(std::future::ready(Err(WatchEnd::Shutdown)));
    let all = futures::stream::select(services.chain(ended()), slices.chain(ended()));
    Some(all.take_while(is_open).filter_map(move |item| std::future::ready(is_relevant(item))))
}

async fn check_backend(backend: &Arc<Backend>, view: &View) -> Availability {
    if let Some(availability) = unreachable_reason(view, &backend.address.service) {
        return availability;
    }
    let mut attempts: FuturesUnordered<_> = (0..CONCURRENT_PROBES).map(|_| probe(backend, view)).collect();
    let mut last = String::new();
    while let Some(outcome) = attempts.next().await {
        match outcome {
            Ok(()) => return Availability::passed(),
            Err(why) => last = why,
        }
    }
    Availability::failed("FailedDiscoveryCheck", last)
}

/// Requests the discovery document of the group-version, which every backend must serve.
async fn probe(backend: &Arc<Backend>, view: &View) -> Result<(), String> {
    let endpoint = endpoint(view, &backend.address.service).map_err(|status| status.message)?;
    let path = backend.path();
    let url = format!("https://{endpoint}{path}");
    let limits = (MAX_RESPONSE_BYTES, PROBE_TIMEOUT);
    match proxy::get_from_endpoint(backend, &endpoint, &path, &[], limits).await {
        Ok(response) if (200..300).contains(&response.code) => Ok(()),
        Ok(response) => {
            let why = format!("bad status from {url}: {}", response.code);
            Err(format!("failing or missing response from {url}: {why}"))
        }
        Err(why) => Err(format!("failing or missing response from {url}: Get {url:?}: {why}")),
    }
}

/// Writes the condition if it has changed.
pub(super) async fn write_condition(
    aggregator: &Arc<Aggregator>,
    name: &str,
    availability: &Availability,
) -> Result<(), Status> {
    let serving = aggregator.writer.served.get();
    let kind = serving.resource_set.get("apiregistration.k8s.io", "v1", "apiservices");
    let kind = kind.ok_or_else(Status::no_such_path)?;
    let user = User::server();
    let mut write = server_write(kind, "", &user);
    write.subresource = Some("status");
    let write = &write;
    let was_available = aggregator
        .writer
        .attempt(|view| async move {
            let Some(old) = Stored::read(&view, &write.key(name))? else { return Ok(None) };
            let remote = ApiService::from_object(&old.value).remote.is_some();
            let held = available(&old.value);
            let same = held.is_some_and(|c| {
                c["status"] == availability.status()
                    && c["reason"] == availability.reason
                    && c["message"] == availability.message.as_str()
            });
            if same || remote == (availability.reason == "Local") {
                return Ok(None);
            }
            let was_available = held.is_some_and(|c| c["status"] == "True");
            let mut next = old.value.clone();
            let now = write.ctx().now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
            set_available(&mut next, availability.status(), availability.reason, &availability.message, &now);
            let decoded = Decoded::new(kind, next, Vec::new());
            let valid = aggregator.writer.prepare(decoded, write, &view, Some(&old)).await?;
            valid
                .update(&aggregator.writer, write, &view, old, false)
                .await
                .map_err(Failure::conflict_as_final)?;
            Ok(Some(was_available))
        })
        .await?;
    if was_available == Some(true) && !availability.available {
        aggregator.metrics.became_unavailable(name, availability.reason);
    }
    Ok(())
}
