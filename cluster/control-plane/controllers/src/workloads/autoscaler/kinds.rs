//! Resources of the API by group and kind, from discovery.

use crate::common::api_errors::error_message;
use kube::{
    Client,
    core::ApiResource,
    discovery::{ApiGroup, Discovery},
};
use std::{collections::HashMap, time::Duration};
use tokio::{sync::Mutex, time::Instant};

/// Longest time for which the result of discovery is used.
const MAX_AGE: Duration = Duration::from_secs(300);
/// Shortest time between two discoveries for unknown kinds.
const MIN_AGE: Duration = Duration::from_secs(5);

/// Cached discovery. It runs only when a kind is needed.
pub(super) struct Kinds {
    client: Client,
    known: Mutex<Option<Known>>,
}

struct Known {
    at: Instant,
    /// By group and kind, in the best version that has the kind.
    resources: HashMap<(String, String), ApiResource>,
    /// Versions by group, the preferred one first.
    versions: HashMap<String, Vec<String>>,
}

impl Kinds {
    pub fn new(client: Client) -> Self {
        Self { client, known: Mutex::new(None) }
    }

    /// Returns the resource of a kind. Like Kubernetes, it ignores the version in `api_version`: the scale is the same
    /// in all versions, and the one in a stored autoscaler may no longer be served.
    pub async fn resource(&self, api_version: Option<&str>, kind: &str) -> Result<ApiResource, String> {
        let group = api_version.and_then(|text| text.split_once('/')).map_or("", |(group, _)| group);
        let key = (group.to_owned(), kind.to_owned());
        let found = self.find(&|known| known.resources.get(&key).cloned()).await?;
        found.ok_or_else(|| format!("no matches for kind {kind:?} in group {group:?}"))
    }

    /// Returns the best version of a group among the `supported` ones; `None` if none is served.
    pub async fn version(&self, group: &str, supported: &[&str]) -> Result<Option<String>, String> {
        self.find(&|known| {
            known.versions.get(group)?.iter().find(|v| supported.contains(&v.as_str())).cloned()
        })
        .await
    }

    /// Marks the result of discovery as doubtful, after the API did not find a path from it.
    pub async fn expire(&self) {
        self.known.lock().await.take_if(|known| known.at.elapsed() >= MIN_AGE);
    }

    async fn find<T>(&self, find: &(dyn Fn(&Known) -> Option<T> + Sync)) -> Result<Option<T>, String> {
        // Held during discovery, so that all workers share one.
        let mut known = self.known.lock().await;
        if let Some(known) = known.as_ref() {
            let found = find(known);
            if known.at.elapsed() < if found.is_some() { MAX_AGE } else { MIN_AGE } {
                return Ok(found);
            }
        }
        let discovery = Discovery::new(self.client.clone()).run_aggregated().await;
        let discovery = discovery.map_err(|error| error_message(&error))?;
        Ok(find(known.insert(Known::from_groups(discovery.groups()))))
    }
}

impl Known {
    fn from_groups<'a>(groups: impl Iterator<Item = &'a ApiGroup>) -> Self {
        let mut known = Self { at: Instant::now(), resources: HashMap::new(), versions: HashMap::new() };
        for group in groups {
            let mut versions: Vec<String> = group.versions().map(str::to_owned).collect();
            versions.sort_by_key(|version| version != group.preferred_version_or_latest());
            for (resource, _) in versions.iter().flat_map(|version| group.versioned_resources(version)) {
                known.resources.entry((group.name().to_owned(), resource.kind.clone())).or_insert(resource);
            }
            known.versions.insert(group.name().to_owned(), versions);
        }
        known
    }
}
