//! The ConfigMap that records the newest copy of each manifest. Without it, servers with different copies of a file would
//! overwrite each other's objects every minute. It also has the Jobs and Pods that each version of a file has started.

use std::collections::BTreeSet;
use std::time::SystemTime;

use anyhow::{Context, Result, bail};
use api::well_known::SYSTEM_NAMESPACE;
use client::Api;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::PostParams;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

const NAME: &str = "trireme-manifests";

/// One server's copy of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    sha256: String,
    modified: Timestamp,
    server: String,
    /// The objects that have run for this content. `None` if the release that recorded it did not track them.
    #[serde(default)]
    runs: Option<BTreeSet<String>>,
}

impl Entry {
    pub fn new(text: &str, modified: SystemTime, server: &str) -> Entry {
        let modified = Timestamp::try_from(modified).unwrap_or_default();
        Entry { sha256: hex::encode(Sha256::digest(text)), modified, server: server.to_owned(), runs: None }
    }
}

/// Returns the ConfigMap, which also has the Events about manifests. Creates it if necessary.
pub async fn read(client: &kube::Client) -> kube::Result<ConfigMap> {
    let api = Api::<ConfigMap>::namespaced(client.clone(), SYSTEM_NAMESPACE);
    if let Some(map) = api.get_opt(NAME).await? {
        return Ok(map);
    }
    let mut map = ConfigMap::default();
    map.metadata.name = Some(NAME.into());
    api.create(&PostParams::default(), &map).await
}

/// Earlier entry of a file in the record, before a [`Claim`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    Nothing,
    OtherVersion,
    /// The same version, without its runs.
    Untracked,
}

/// An entry that is about to be recorded, unless the ConfigMap changes first.
pub struct Claim {
    pub origin: Origin,
    entry: Entry,
    map: ConfigMap,
}

/// One content of one file.
pub struct Version {
    client: kube::Client,
    key: String,
    pub sha256: String,
}

impl Version {
    pub fn new(client: &kube::Client, file: &str, copy: &Entry) -> Version {
        let key =
            file.replace(|letter: char| !letter.is_ascii_alphanumeric() && !"-._".contains(letter), "__");
        Version { client: client.clone(), key, sha256: copy.sha256.clone() }
    }

    /// Returns what makes `copy` the newest copy of the file; `None` if it is recorded. Fails if another server has a newer one.
    pub async fn claim(&self, copy: Entry) -> Result<Option<Claim>> {
        let (map, recorded) = self.read().await?;
        Ok(match (replacement(copy, recorded.clone())?, recorded) {
            (Some(entry), None) => Some(Claim { origin: Origin::Nothing, entry, map }),
            (Some(entry), Some(_)) => Some(Claim { origin: Origin::OtherVersion, entry, map }),
            (None, Some(entry)) if entry.runs.is_none() => {
                Some(Claim { origin: Origin::Untracked, entry, map })
            }
            (None, _) => None,
        })
    }

    /// Records a claim, with the objects that have run already.
    pub async fn record(&self, claim: Claim, runs: BTreeSet<String>) -> Result<()> {
        self.write(claim.map, &Entry { runs: Some(runs), ..claim.entry }).await
    }

    /// Returns whether an object has run for this version. Fails if that is not the newest.
    pub async fn has_run(&self, object: &str) -> Result<bool> {
        Ok(self.read_newest().await?.1.runs.is_some_and(|runs| runs.contains(object)))
    }

    pub async fn add_run(&self, object: &str) -> Result<()> {
        let (map, mut entry) = self.read_newest().await?;
        let is_new = entry.runs.get_or_insert_default().insert(object.to_owned());
        if is_new { self.write(map, &entry).await } else { Ok(()) }
    }

    async fn read(&self) -> Result<(ConfigMap, Option<Entry>)> {
        let map = read(&self.client).await?;
        let entry = map.data.as_ref().and_then(|data| serde_json::from_str(data.get(&self.key)?).ok());
        Ok((map, entry))
    }

    async fn read_newest(&self) -> Result<(ConfigMap, Entry)> {
        let (map, entry) = self.read().await?;
        let entry = entry.filter(|entry| entry.sha256 == self.sha256 && entry.runs.is_some());
        Ok((map, entry.context("another server has applied another version of this file")?))
    }

    /// Fails if the ConfigMap has changed since `map` was read.
    async fn write(&self, mut map: ConfigMap, entry: &Entry) -> Result<()> {
        map.data.get_or_insert_default().insert(self.key.clone(), serde_json::to_string(entry)?);
        let api = Api::namespaced(self.client.clone(), SYSTEM_NAMESPACE);
        api.replace(NAME, &PostParams::default(), &map).await?;
        Ok(())
    }
}

/// Returns the entry to record; `None` if the recorded one has the same content.
fn replacement(own: Entry, recorded: Option<Entry>) -> Result<Option<Entry>> {
    match recorded {
        None => Ok(Some(own)),
        Some(recorded) if recorded.sha256 == own.sha256 => Ok(None),
        // The same server may get an older file back. Other servers' copies must not win because of that.
        Some(recorded) if recorded.server == own.server || recorded.modified < own.modified => {
            Ok(Some(Entry { modified: own.modified.max(recorded.modified), ..own }))
        }
        Some(Entry { server, modified, .. }) => {
            bail!(
                "{server} has applied a newer file of this name, from {modified:.0}: copy that file to {}, or remove this one, or give it a later time",
                own.server
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn the_newest_copy_wins() {
        let entry =
            |text, seconds, server| Entry::new(text, UNIX_EPOCH + Duration::from_secs(seconds), server);
        for (own, expected) in [
            (entry("same", 1, "b"), Some(None)),
            (entry("newer", 6, "b"), Some(Some(entry("newer", 6, "b")))),
            (entry("older", 4, "b"), None),
            (entry("restored", 4, "a"), Some(Some(entry("restored", 5, "a")))),
        ] {
            assert_eq!(replacement(own.clone(), Some(entry("same", 5, "a"))).ok(), expected, "{own:?}");
        }
    }
}
