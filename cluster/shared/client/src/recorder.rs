//! Records Kubernetes Events.

use crate::resource_api::Api;
use futures::future::join_all;
use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{Event, EventSource, ObjectReference},
    apimachinery::pkg::apis::meta::v1::Time,
};
use kube::{
    Resource,
    api::{ObjectMeta, Patch, PatchParams, PostParams},
};
use std::{
    collections::HashMap,
    hash::{BuildHasher, Hash},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout_at},
};

/// Maximum number of events that wait to be written, unless the recorder has another; further ones are dropped.
const WAITING_LIMIT: usize = 1000;
/// Events are written when none has arrived for this long: the requests that caused them are mostly still in
/// flight, and go first.
const PAUSE: Duration = Duration::from_millis(50);
/// Longest time that an event waits for such a pause.
const LONGEST_DELAY: Duration = Duration::from_secs(1);
/// Number of events written concurrently: writes at the same time share one commit.
const CONCURRENT_WRITES: usize = 32;
/// While fewer events than this wait, writing pauses half of the time in favour of other requests.
const BUSY_THRESHOLD: usize = WAITING_LIMIT / 4;
/// Maximum number of written events that are remembered to count repetitions.
const WRITTEN_LIMIT: usize = 4096;
/// An event that repeats after more than this time becomes a new one.
const COUNT_WINDOW_SECONDS: i64 = 600;
/// Longer messages are truncated, as the API refuses them.
const MESSAGE_LIMIT: usize = 1024;

/// The two types of Events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum EventType {
    /// Information.
    Normal,
    /// A problem that may need attention.
    Warning,
}

impl EventType {
    fn as_str(self) -> &'static str {
        match self {
            EventType::Normal => "Normal",
            EventType::Warning => "Warning",
        }
    }
}

/// Writes Events in the background; repeated ones are counted. Clones share it.
#[derive(Clone)]
pub struct Recorder {
    sender: mpsc::Sender<PendingEvent>,
    action: Option<&'static str>,
    /// Number of events that were dropped.
    dropped: Arc<AtomicU64>,
}

struct PendingEvent {
    object: ObjectReference,
    kind: EventType,
    reason: String,
    message: String,
    action: Option<&'static str>,
    at: Timestamp,
    since: Instant,
}

impl Recorder {
    /// Returns a recorder for `component` (for example `kubelet`) on `host` (empty for none). Must be called
    /// within a tokio runtime. Waiting events are still written after the last clone is dropped.
    pub fn new(client: kube::Client, component: &str, host: &str) -> Self {
        Self::with_capacity(client, component, host, WAITING_LIMIT)
    }

    /// Like [`Recorder::new`], with room for `capacity` waiting events.
    pub fn with_capacity(client: kube::Client, component: &str, host: &str, capacity: usize) -> Self {
        let (sender, receiver) = mpsc::channel(capacity);
        let writer =
            Writer { client, component: component.into(), host: host.into(), written: HashMap::new() };
        tokio::spawn(writer.run(receiver));
        Self { sender, action: None, dropped: Arc::default() }
    }

    /// Returns a recorder whose events have this `action`, for example `Binding`.
    pub fn with_action(&self, action: &'static str) -> Self {
        Self { action: Some(action), ..self.clone() }
    }

    /// Records an event about `object`; dropped if too many are waiting.
    pub fn event(&self, object: &ObjectReference, kind: EventType, reason: &str, message: impl Into<String>) {
        let mut message = message.into();
        if message.len() > MESSAGE_LIMIT {
            message.truncate(message.floor_char_boundary(MESSAGE_LIMIT - 3));
            message.push_str("...");
        }
        let at = Timestamp::now();
        let since = Instant::now();
        let object = object.clone();
        let action = self.action;
        let event = PendingEvent { object, kind, reason: reason.into(), message, action, at, since };
        if self.sender.try_send(event).is_err() {
            let dropped = self.dropped.fetch_add(1, Ordering::Relaxed) + 1;
            // One line for each would flood the log at the time of the highest load.
            if dropped.is_power_of_two() || dropped.is_multiple_of(10_000) {
                tracing::warn!(reason, dropped, "event dropped: too many are waiting");
            }
        }
    }

    /// Like [`Recorder::event`], for an object of a static kind.
    pub fn event_for<K>(&self, object: &K, kind: EventType, reason: &str, message: impl Into<String>)
    where
        K: Resource<DynamicType = ()>,
    {
        self.event(&reference_to(object), kind, reason, message);
    }
}

/// Returns the reference to an object that its Events have.
pub fn reference_to<K: Resource<DynamicType = ()>>(object: &K) -> ObjectReference {
    ObjectReference { resource_version: object.meta().resource_version.clone(), ..object.object_ref(&()) }
}

/// Fields that must be equal for two events to be counted as one.
#[derive(Clone, PartialEq, Eq, Hash)]
struct EventKey {
    object: [Option<String>; 5],
    kind: EventType,
    reason: String,
    message: String,
}

struct WrittenEvent {
    name: Arc<str>,
    count: i32,
    last: Timestamp,
}

struct Writer {
    client: kube::Client,
    component: String,
    host: String,
    /// Written events by the hash of their key. The keys would take several times the memory.
    written: HashMap<u64, WrittenEvent>,
}

/// Equal events of one batch: the first of them, the time of the last, and their number.
struct CountedEvent {
    key: EventKey,
    event: PendingEvent,
    last: Timestamp,
    count: i32,
}

/// Receives further events until there is a pause, or until the first has waited for [`LONGEST_DELAY`].
async fn collect_until_pause(receiver: &mut mpsc::Receiver<PendingEvent>, events: &mut Vec<PendingEvent>) {
    let latest = events[0].since + LONGEST_DELAY;
    while events.len() < WAITING_LIMIT {
        let next = events[events.len() - 1].since + PAUSE;
        let room = WAITING_LIMIT - events.len();
        match timeout_at(next.min(latest), receiver.recv_many(events, room)).await {
            Ok(1..) => {}
            Ok(0) | Err(_) => return,
        }
    }
}

/// Merges equal events, in the order of their first occurrence.
fn count_duplicates(events: Vec<PendingEvent>) -> Vec<CountedEvent> {
    let mut counted: Vec<CountedEvent> = Vec::with_capacity(events.len());
    let mut positions = HashMap::new();
    for event in events {
        let key = event_key(&event);
        let position = *positions.entry(key.clone()).or_insert(counted.len());
        match counted.get_mut(position) {
            Some(earlier) => {
                earlier.last = event.at;
                earlier.count += 1;
            }
            None => counted.push(CountedEvent { key, last: event.at, event, count: 1 }),
        }
    }
    counted
}

impl Writer {
    async fn run(mut self, mut receiver: mpsc::Receiver<PendingEvent>) {
        let mut events = Vec::new();
        while receiver.recv_many(&mut events, BUSY_THRESHOLD).await > 0 {
            collect_until_pause(&mut receiver, &mut events).await;
            let mut batch = count_duplicates(std::mem::take(&mut events));
            while !batch.is_empty() {
                let rest = batch.split_off(batch.len().min(CONCURRENT_WRITES));
                let begun = Instant::now();
                self.write(std::mem::replace(&mut batch, rest)).await;
                if receiver.len() < BUSY_THRESHOLD {
                    sleep(begun.elapsed().min(PAUSE)).await;
                }
            }
        }
    }

    async fn write(&mut self, batch: Vec<CountedEvent>) {
        let written = join_all(batch.iter().map(|counted| self.write_event(counted))).await;
        for (counted, written) in batch.into_iter().zip(written) {
            match written {
                Ok(written) => {
                    let hash = self.hash_of(&counted.key);
                    remember(&mut self.written, hash, written);
                }
                Err(error) => {
                    let event = &counted.event;
                    tracing::debug!(%error, reason = event.reason, object = ?event.object.name, "cannot write event");
                }
            }
        }
    }

    /// Returns the hash of a key. Its random seed prevents chosen collisions.
    fn hash_of(&self, key: &EventKey) -> u64 {
        self.written.hasher().hash_one(key)
    }

    /// Creates the Event, or increases the count of the existing one.
    async fn write_event(&self, counted: &CountedEvent) -> Result<WrittenEvent, kube::Error> {
        let event = &counted.event;
        let namespace = event.object.namespace.as_deref().filter(|n| !n.is_empty()).unwrap_or("default");
        let api: Api<Event> = Api::namespaced(self.client.clone(), namespace);
        if let Some(known) = self.written.get(&self.hash_of(&counted.key))
            && event.at.duration_since(known.last).as_secs() < COUNT_WINDOW_SECONDS
        {
            let count = known.count + counted.count;
            let patch = serde_json::json!({ "count": count, "lastTimestamp": Time(counted.last) });
            match api.patch(&known.name, &PatchParams::default(), &Patch::Merge(patch)).await {
                Ok(_) => return Ok(WrittenEvent { name: known.name.clone(), count, last: counted.last }),
                // The Event has expired meanwhile.
                Err(kube::Error::Api(status)) if status.code == 404 => {}
                Err(error) => return Err(error),
            }
        }
        let object = self.new_event(counted, namespace);
        let name: Arc<str> = object.metadata.name.as_deref().unwrap_or_default().into();
        api.create(&PostParams::default(), &object).await?;
        Ok(WrittenEvent { name, count: counted.count, last: counted.last })
    }

    fn new_event(&self, counted: &CountedEvent, namespace: &str) -> Event {
        let event = &counted.event;
        let object = event.object.name.as_deref().unwrap_or("object");
        let host = (!self.host.is_empty()).then(|| self.host.clone());
        Event {
            metadata: ObjectMeta {
                name: Some(format!("{object}.{:016x}", event.at.as_nanosecond() as u64)),
                namespace: Some(namespace.to_owned()),
                ..ObjectMeta::default()
            },
            involved_object: event.object.clone(),
            type_: Some(event.kind.as_str().to_owned()),
            reason: Some(event.reason.clone()),
            message: Some(event.message.clone()),
            action: event.action.map(str::to_owned),
            count: Some(counted.count),
            first_timestamp: Some(Time(event.at)),
            last_timestamp: Some(Time(counted.last)),
            source: Some(EventSource { component: Some(self.component.clone()), host: host.clone() }),
            reporting_component: Some(self.component.clone()),
            reporting_instance: Some(host.unwrap_or_default()),
            ..Event::default()
        }
    }
}

fn event_key(event: &PendingEvent) -> EventKey {
    let object = event.object.clone();
    EventKey {
        object: [object.kind, object.namespace, object.name, object.uid, object.field_path],
        kind: event.kind,
        reason: event.reason.clone(),
        message: event.message.clone(),
    }
}

/// Adds an event to the written ones. Before their map grows, those that are too old to be counted again are removed.
fn remember<K: Hash + Eq>(written: &mut HashMap<K, WrittenEvent>, key: K, event: WrittenEvent) {
    if written.len() == written.capacity() {
        written.retain(|_, known| event.last.duration_since(known.last).as_secs() < COUNT_WINDOW_SECONDS);
        // Room for as many again, so that the next events need no scan.
        written.reserve(written.len());
    }
    if written.len() >= WRITTEN_LIMIT {
        // The older half is dropped at once, for the same reason.
        let mut times: Vec<Timestamp> = written.values().map(|known| known.last).collect();
        let median = *times.select_nth_unstable(WRITTEN_LIMIT / 2).1;
        written.retain(|_, known| known.last > median);
    }
    written.insert(key, event);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(pod: &str, reason: &str, second: i64) -> PendingEvent {
        PendingEvent {
            object: ObjectReference { name: Some(pod.into()), ..ObjectReference::default() },
            kind: EventType::Normal,
            reason: reason.into(),
            message: "text".into(),
            action: None,
            at: Timestamp::from_second(second).unwrap(),
            since: Instant::now(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn events_wait_for_a_pause_up_to_a_limit() {
        let (sender, mut receiver) = mpsc::channel(WAITING_LIMIT);
        let begun = Instant::now();
        let busy = tokio::spawn(async move {
            for n in 0.. {
                if sender.send(event("a", "Pulled", n)).await.is_err() {
                    return;
                }
                sleep(PAUSE / 2).await;
            }
        });
        let mut events = vec![receiver.recv().await.unwrap()];
        collect_until_pause(&mut receiver, &mut events).await;
        assert_eq!(begun.elapsed().as_millis(), LONGEST_DELAY.as_millis());
        drop(receiver);
        busy.await.unwrap();

        let (sender, mut receiver) = mpsc::channel(WAITING_LIMIT);
        let begun = Instant::now();
        let mut events = vec![event("a", "Pulled", 1)];
        sender.send(event("a", "Started", 1)).await.unwrap();
        collect_until_pause(&mut receiver, &mut events).await;
        assert_eq!((events.len(), begun.elapsed().as_millis()), (2, PAUSE.as_millis()));
    }

    #[test]
    fn old_events_are_forgotten_and_recent_ones_kept() {
        for (interval_ms, kept, max_len) in [(10_000, 60, 500), (1, WRITTEN_LIMIT / 2, WRITTEN_LIMIT)] {
            let mut written = HashMap::new();
            for n in 0..3 * WRITTEN_LIMIT {
                let last = Timestamp::from_millisecond(n as i64 * interval_ms).unwrap();
                remember(&mut written, n, WrittenEvent { name: "e".into(), count: 1, last });
                assert!(written.contains_key(&n.saturating_sub(kept - 1)), "{interval_ms} {n}");
                assert!(written.len() <= max_len, "{interval_ms} {n}: {}", written.len());
            }
        }
    }

    #[test]
    fn equal_events_of_one_batch_are_counted() {
        let events = vec![
            event("a", "Pulled", 1),
            event("b", "Pulled", 2),
            event("a", "Pulled", 3),
            event("a", "Started", 4),
        ];
        let counted: Vec<_> = count_duplicates(events)
            .into_iter()
            .map(|counted| {
                (
                    counted.event.object.name.unwrap(),
                    counted.event.reason,
                    counted.event.at.as_second(),
                    counted.last.as_second(),
                    counted.count,
                )
            })
            .collect();
        let expected = [("a", "Pulled", 1, 3, 2), ("b", "Pulled", 2, 2, 1), ("a", "Started", 4, 4, 1)]
            .map(|(pod, reason, first, last, count)| (pod.to_owned(), reason.to_owned(), first, last, count));
        assert_eq!(counted, expected);
    }

    #[test]
    fn events_of_different_containers_are_counted_separately() {
        let events = ["a", "b"].map(|container| {
            let mut event = event("pod", "Unhealthy", 1);
            event.object.uid = Some("u".into());
            event.object.field_path = Some(format!("spec.containers{{{container}}}"));
            event
        });
        assert_eq!(count_duplicates(events.into()).len(), 2);
    }
}
