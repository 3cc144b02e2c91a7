//! The annotations that let a namespace use the host or the authorization server of another.

use super::annotations::list;
use api::accessors::Annotated;
use gateway::hosts;
use kube::api::ObjectMeta;
use std::collections::{BTreeSet, HashMap, HashSet};

/// Limit of each annotation. All of an object have 256 KiB.
const ANNOTATION_BYTES: usize = 120 << 10;

/// The entries of such an annotation.
#[derive(Default)]
pub struct Permissions(HashSet<String>);

impl Permissions {
    pub fn read(metadata: &ObjectMeta, key: &str) -> Self {
        Self::parse(metadata.annotation(key).unwrap_or_default())
    }

    pub fn parse(value: &str) -> Self {
        Self(list(value).flat_map(str::split_whitespace).map(str::to_ascii_lowercase).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn has(&self, entry: &str) -> bool {
        self.0.contains(entry)
    }

    /// Returns whether a namespace may use the host with this key.
    pub fn allows_host(&self, host: &str, namespace: &str) -> bool {
        let of_host = |key| self.has(&host_entry(key, namespace));
        self.has("*") || self.has(namespace) || of_host(host) || of_host(hosts::wildcard(host))
    }
}

/// Returns the entry for the host with this key. As in nginx, `_` stands for the rules without a host.
pub fn host_entry(host: &str, namespace: &str) -> String {
    if host.is_empty() { format!("{namespace}/_") } else { format!("{namespace}/{}", hosts::name(host)) }
}

pub fn server_entry(host: &str, port: u16, namespace: &str) -> String {
    format!("{namespace}/{}:{port}", host.to_ascii_lowercase())
}

pub fn namespace_of(entry: &str) -> &str {
    entry.split_once('/').map_or(entry, |(namespace, _)| namespace)
}

/// Returns the value with these entries, unless it has them all. Past the limit, the namespaces with the most entries lose some.
pub fn extended(value: Option<&str>, mut entries: BTreeSet<String>) -> Option<String> {
    let mut value = value.unwrap_or_default().to_owned();
    list(&value).for_each(|entry| _ = entries.remove(entry));
    let mut counts = HashMap::new();
    let mut ranked = Vec::from_iter(entries.iter().map(|entry| {
        let count = counts.entry(namespace_of(entry)).or_insert(0);
        *count += entry.len();
        (*count, entry.as_str())
    }));
    ranked.sort_unstable();
    let mut bytes = value.len();
    ranked.retain(|(_, entry)| {
        bytes += entry.len() + 1;
        bytes <= ANNOTATION_BYTES
    });
    let added = BTreeSet::from_iter(ranked.into_iter().map(|(_, entry)| entry));
    for entry in &added {
        value += if value.is_empty() { "" } else { "," };
        value += entry;
    }
    (!added.is_empty()).then_some(value)
}
