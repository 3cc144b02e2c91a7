//! Selections of objects, and their watches.

use std::sync::Arc;

use api::json::set;
use api::selector::{FieldSelector, LabelSelector};
use api::{Status, meta};
use futures::stream::{self, BoxStream, StreamExt};

use crate::connection::{Connection, Delivery};
use crate::store::{Change, Object, Store, Target};

/// Objects that a list or a watch asks for.
pub struct Selection {
    pub target: Target,
    pub labels: LabelSelector,
    pub fields: FieldSelector,
}

impl Selection {
    pub fn list_at(&self, store: &Store, revision: u64) -> Vec<Arc<Object>> {
        let mut objects = store.list_at(&self.target.resource.plural, revision);
        objects.retain(|object| self.matches(object));
        objects
    }

    fn matches(&self, object: &Object) -> bool {
        let Target { resource, namespace, .. } = &self.target;
        (namespace.is_empty() || namespace == meta::namespace(&object.value))
            && (self.labels.is_empty() || self.labels.matches(&meta::labels(&object.value)))
            && (self.fields.is_empty() || self.fields.matches(&resource.fields(&object.value)))
    }

    /// Returns the event for a change; `None` if it is about another object.
    fn event(&self, change: &Change) -> Option<String> {
        let [old, new] = [&change.old, &change.new].map(|object| object.as_ref().filter(|o| self.matches(o)));
        match (old, new) {
            (None, None) => None,
            (None, Some(new)) => Some(event("ADDED", new.json())),
            (Some(_), Some(new)) => Some(event("MODIFIED", new.json())),
            (Some(old), None) => {
                let mut last = old.value.clone();
                set(&mut last, "metadata.resourceVersion", change.revision.to_string());
                Some(event("DELETED", &last.to_string()))
            }
        }
    }

    fn bookmark(&self, revision: u64, ends_list: bool) -> String {
        let kind = &self.target.resource.kind;
        let version = self.target.resource.api_version();
        let annotations = if ends_list { r#""k8s.io/initial-events-end":"true""# } else { "" };
        let metadata = format!(r#"{{"resourceVersion":"{revision}","annotations":{{{annotations}}}}}"#);
        event("BOOKMARK", &format!(r#"{{"kind":"{kind}","apiVersion":"{version}","metadata":{metadata}}}"#))
    }
}

/// Beginning of a watch.
pub enum Start {
    /// All objects at this revision, then their changes.
    List(u64),
    /// The changes after this revision.
    After(u64),
}

struct Watch {
    store: Arc<Store>,
    connection: Arc<dyn Connection>,
    selection: Selection,
    /// Revision up to which all events were sent.
    sent: u64,
    /// A bookmark is sent when the watch has caught up.
    owes_bookmark: bool,
    changed: tokio::sync::watch::Receiver<()>,
}

/// Returns the lines of a watch response. There are no periodic bookmarks.
pub fn watch(
    store: Arc<Store>,
    connection: Arc<dyn Connection>,
    selection: Selection,
    start: Start,
    owes_bookmark: bool,
) -> BoxStream<'static, String> {
    let (initial, sent) = match start {
        Start::After(revision) => (None, revision),
        Start::List(revision) => {
            let objects = selection.list_at(&store, revision);
            let events = objects.iter().map(|object| event("ADDED", object.json()));
            (Some(events.chain([selection.bookmark(revision, true)]).collect()), revision)
        }
    };
    let changed = store.subscribe(&selection.target.resource.plural);
    let watch = Watch { store, connection, selection, sent, owes_bookmark, changed };
    let events = stream::unfold(watch, |mut watch| async move { Some((watch.next().await, watch)) });
    stream::iter(initial).chain(events).boxed()
}

impl Watch {
    async fn next(&mut self) -> String {
        loop {
            // Read first, so that a bookmark cannot skip a change that another thread makes now.
            let revision = self.store.revision();
            let Some(change) = self.store.next_change(&self.selection.target.resource.plural, self.sent)
            else {
                if std::mem::take(&mut self.owes_bookmark) {
                    return self.selection.bookmark(revision, false);
                }
                self.changed.changed().await.expect("the store outlives its watches");
                continue;
            };
            let Some(line) = self.selection.event(&change) else {
                self.sent = change.revision;
                continue;
            };
            match self.connection.delivery(&change) {
                Delivery::Later(delay) => tokio::time::sleep(delay).await,
                Delivery::Expired => {
                    return event("ERROR", &Status::expired("too old").to_json().to_string());
                }
                Delivery::Now => {
                    self.sent = change.revision;
                    return line;
                }
            }
        }
    }
}

fn event(kind: &str, object: &str) -> String {
    format!("{{\"type\":\"{kind}\",\"object\":{object}}}\n")
}
