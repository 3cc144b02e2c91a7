//! Writes statuses and events.

use super::watches::Watches;
use crate::plan::{Kind, Plan, StatusUpdate, Warning};
use client::{Api, EventType, Recorder};
use futures::{FutureExt, StreamExt, future::BoxFuture, stream};
use k8s_openapi::api::{
    core::v1::{Event, ObjectReference},
    networking::v1::Ingress,
};
use kube::{
    ResourceExt,
    api::{DynamicObject, ListParams, Patch, PatchParams, PostParams},
};
use serde_json::{Value, json};
use std::{collections::HashMap, time::Duration};
use tokio::time::{Instant, sleep_until};

/// A warning that still applies is repeated at this interval, because events expire.
pub const EVENT_INTERVAL: Duration = Duration::from_secs(20 * 60);
/// The source of the events.
pub const COMPONENT: &str = "gateway-controller";
/// Precedes the message of a warning that has ended.
const ENDED: &str = "No longer applies: ";
/// Number of statuses that are written concurrently.
const CONCURRENT_WRITES: usize = 16;
/// Least time in which a round starts writes of statuses.
const WRITING_TIME: Duration = Duration::from_millis(500);

pub struct Reporter {
    client: kube::Client,
    recorder: Recorder,
    /// Time of the last event of each current warning, by the UID of its object and its message.
    warned: HashMap<(Option<String>, String), (Instant, ObjectReference)>,
    /// Start position of the next round, so that failing status updates do not block the others.
    offset: usize,
    /// The warnings of earlier leaders were compared with the present ones.
    has_inherited: bool,
}

impl Reporter {
    pub fn new(client: kube::Client, recorder: Recorder) -> Self {
        Self { client, recorder, warned: HashMap::new(), offset: 0, has_inherited: false }
    }

    /// Writes statuses until the next plan may begin: changed routes must not wait for thousands of them. Returns whether all
    /// were written.
    pub async fn report(&mut self, plan: &Plan, watches: &Watches, next_plan: Instant) -> bool {
        self.warn(&plan.warnings, watches);
        if !self.has_inherited {
            self.has_inherited = succeeded(self.end_inherited_warnings(watches).await, "list its events");
        }
        let client = &self.client;
        let mut writes = Vec::new();
        writes.extend(plan.new_class.iter().map(|class| create_class(client, watches, class).boxed()));
        writes.extend(plan.statuses.iter().map(|update| write_status(client, watches, update).boxed()));
        writes.extend(
            plan.ingress_statuses.iter().map(|(o, list)| write_addresses(client, watches, o, list).boxed()),
        );
        write_until(next_plan.max(Instant::now() + WRITING_TIME), writes, &mut self.offset).await
    }

    fn warn(&mut self, warnings: &[Warning], watches: &Watches) {
        let mut before = std::mem::take(&mut self.warned);
        for Warning { object, reason, message } in warnings {
            self.warned.entry((object.uid.clone(), message.clone())).or_insert_with_key(|key| {
                before.remove(key).filter(|(time, _)| time.elapsed() < EVENT_INTERVAL).unwrap_or_else(|| {
                    self.recorder.event(object, EventType::Warning, reason, message);
                    (Instant::now(), object.clone())
                })
            });
        }
        before
            .into_iter()
            .for_each(|((_, message), (_, object))| self.end_warning(&object, &message, watches));
    }

    async fn end_inherited_warnings(&self, watches: &Watches) -> Result<(), kube::Error> {
        let selection =
            ListParams::default().fields(&format!("involvedObject.kind=Ingress,source={COMPONENT}"));
        let events = Api::<Event>::all(self.client.clone()).list(&selection).await?;
        for (object, message) in open_warnings(&events.items) {
            if !self.warned.contains_key(&(object.uid.clone(), message.to_owned())) {
                self.end_warning(object, message, watches);
            }
        }
        Ok(())
    }

    /// An Ingress has no conditions, so only this event shows that a warning is out of date.
    fn end_warning(&self, object: &ObjectReference, message: &str, watches: &Watches) {
        let [namespace, name] =
            [&object.namespace, &object.name].map(|part| part.as_deref().unwrap_or_default());
        if watches.ingresses.get(namespace, name).is_some_and(|ingress| ingress.metadata.uid == object.uid) {
            self.recorder.event(object, EventType::Normal, "WarningEnded", format!("{ENDED}{message}"));
        }
    }
}

/// Returns the objects and messages of the warnings that no later event has ended.
fn open_warnings(events: &[Event]) -> impl Iterator<Item = (&ObjectReference, &str)> {
    let mut events = Vec::from_iter(events);
    events.sort_by_key(|event| event.resource_version().and_then(|version| version.parse::<u64>().ok()));
    let mut open = HashMap::new();
    for event in events {
        let (object, message) = (&event.involved_object, event.message.as_deref().unwrap_or_default());
        if event.type_.as_deref() == Some("Warning") {
            open.insert((&object.uid, message), (object, message));
        } else if let Some(ended) = message.strip_prefix(ENDED) {
            open.remove(&(&object.uid, ended));
        }
    }
    open.into_values()
}

type Write<'a> = BoxFuture<'a, Result<(), kube::Error>>;

/// Starts writes from `offset` on until the deadline, and moves `offset` past those that have failed.
async fn write_until(deadline: Instant, mut writes: Vec<Write<'_>>, offset: &mut usize) -> bool {
    let total = writes.len();
    *offset %= total.max(1);
    writes.rotate_left(*offset);
    let in_time = stream::iter(writes).take_until(sleep_until(deadline));
    let results: Vec<_> = in_time.buffer_unordered(CONCURRENT_WRITES).collect().await;
    let tried = results.len();
    let written: usize =
        results.into_iter().map(|result| usize::from(succeeded(result, "write a status"))).sum();
    *offset += tried - written;
    written == total
}

async fn create_class(client: &kube::Client, watches: &Watches, class: &Value) -> Result<(), kube::Error> {
    let Some((resource, cache)) = watches.custom.get(&Kind::Class) else { return Ok(()) };
    let class: DynamicObject = serde_json::from_value(class.clone()).map_err(kube::Error::SerdeError)?;
    cache.record_write(Api::all_with(client.clone(), resource).create(&PostParams::default(), &class).await?);
    Ok(())
}

async fn write_status(
    client: &kube::Client,
    watches: &Watches,
    update: &StatusUpdate,
) -> Result<(), kube::Error> {
    let StatusUpdate { kind, object, status } = update;
    let Some((resource, cache)) = watches.custom.get(kind) else { return Ok(()) };
    let api: Api<DynamicObject> = match &object.metadata.namespace {
        Some(namespace) => Api::namespaced_with(client.clone(), namespace, resource),
        None => Api::all_with(client.clone(), resource),
    };
    let patch = json!({"metadata": {"resourceVersion": object.metadata.resource_version}, "status": status});
    cache.record_write(
        api.patch_status(&object.name_any(), &PatchParams::default(), &Patch::Merge(patch)).await?,
    );
    Ok(())
}

async fn write_addresses(
    client: &kube::Client,
    watches: &Watches,
    ingress: &Ingress,
    addresses: &Value,
) -> Result<(), kube::Error> {
    let api = Api::<Ingress>::namespaced(client.clone(), &ingress.namespace().unwrap_or_default());
    let patch = Patch::Merge(json!({
        "metadata": {"resourceVersion": ingress.metadata.resource_version},
        "status": {"loadBalancer": {"ingress": addresses}},
    }));
    watches
        .ingresses
        .record_write(api.patch_status(&ingress.name_any(), &PatchParams::default(), &patch).await?);
    Ok(())
}

/// Logs a failed write, unless its object has changed meanwhile.
pub fn succeeded(result: Result<(), kube::Error>, action: &str) -> bool {
    match &result {
        Ok(()) => {}
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => {}
        Err(error) => tracing::warn!(error = message(error), "gateway controller cannot {action}, retrying"),
    }
    result.is_ok()
}

pub use client::error_message as message;

#[cfg(test)]
mod tests {
    use super::*;
    use std::{collections::BTreeSet, sync::Mutex};

    /// Runs rounds with time for 160 writes each. The first `refused` objects always fail. Returns the objects left, too.
    async fn rounds(count: usize, objects: usize, refused: usize) -> (Vec<bool>, usize) {
        let left = &Mutex::new(BTreeSet::from_iter(0..objects));
        let write = |n: usize| async move {
            tokio::time::sleep(Duration::from_millis(100)).await;
            if n < refused {
                return Err(kube::Error::Service("refused".into()));
            }
            left.lock().unwrap().remove(&n);
            Ok(())
        };
        let mut offset = 0;
        let mut results = Vec::new();
        for _ in 0..count {
            let writes = left.lock().unwrap().iter().map(|n| write(*n).boxed()).collect();
            results.push(write_until(Instant::now() + Duration::from_millis(950), writes, &mut offset).await);
        }
        (results, left.lock().unwrap().len())
    }

    #[tokio::test(start_paused = true)]
    async fn rounds_end_in_time_and_refused_writes_block_no_others() {
        let table = [
            (0, 0, vec![true]),
            (400, 0, vec![false, false, true]),
            (400, 1, vec![false, false, false]),
            (400, 200, vec![false, false, false, false]),
        ];
        for (objects, refused, expected) in table {
            assert_eq!(
                rounds(expected.len(), objects, refused).await,
                (expected, refused),
                "{objects} objects"
            );
        }
    }

    #[test]
    fn a_warning_is_open_until_a_later_event_ends_it() {
        let event = |(version, kind, message): (u8, &str, &str)| {
            let metadata = json!({"resourceVersion": version.to_string()});
            serde_json::from_value(
                json!({"metadata": metadata, "involvedObject": {}, "type": kind, "message": message}),
            )
            .unwrap()
        };
        let events = [
            (10, "Normal", "No longer applies: ended"),
            (9, "Warning", "ended"),
            (11, "Normal", "No longer applies: repeated"),
            (12, "Warning", "repeated"),
        ];
        let events = events.map(event);
        assert_eq!(Vec::from_iter(open_warnings(&events).map(|(_, message)| message)), ["repeated"]);
    }
}
