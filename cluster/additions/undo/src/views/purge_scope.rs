//! Limits a purge to the newest namespace of a name. Earlier ones may have belonged to other tenants.

use std::collections::BTreeSet;

use crate::history::entries::{self, Entry};
use api::Status;
use api::json::text;
use registry::storage::{Revision, View};

use super::data::read;

/// The existing namespace, or else the last deleted one, and those from which undo has restored it.
#[derive(Default)]
pub(super) struct NewestNamespace {
    uids: BTreeSet<String>,
    /// First revision at which it is known to have existed.
    since: Option<Revision>,
}

impl NewestNamespace {
    /// Returns a value that contains nothing if the history does not identify the namespace.
    pub(super) fn find(view: &View, name: &str) -> Result<Self, Status> {
        let key = format!("/core/namespaces/{name}");
        let mut history = entries::matching(view, |entry| entry.object == key);
        history.reverse();
        let (uid, since) = match (view.get(&key), history.split_first()) {
            (Some(now), _) => (text(&read(view, &key)?, "metadata.uid").to_owned(), now.create_revision),
            (None, Some((last, older)))
                if last.key().verb == "delete" && last.0.index("superseded").is_none() =>
            {
                let start = older.iter().find(|entry| entry.key().verb != "update");
                let first = start.filter(|entry| entry.key().verb == "create").unwrap_or(last);
                (last.0.index("uid").unwrap_or_default().to_owned(), first.revision())
            }
            _ => return Ok(Self::default()),
        };
        let mut uids = BTreeSet::from([uid]);
        for creation in history.iter().filter(|entry| entry.key().verb == "create").map(Entry::contents) {
            if uids.contains(text(&creation, "uid")) {
                uids.extend(text(&creation, "client").strip_prefix("trireme-restore-").map(str::to_owned));
            }
        }
        Ok(Self { uids, since: Some(since) })
    }

    pub(super) fn contains(&self, deletion: &Entry) -> bool {
        match deletion.0.index("namespaceUid") {
            Some(uid) => self.uids.contains(uid),
            // Release 0.3 does not record the UID.
            None => self.since.is_some_and(|since| deletion.revision() > since),
        }
    }
}
