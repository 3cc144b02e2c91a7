//! The ConfigMap that records the newest copy of each manifest. Without it, servers with different copies of a file would
//! overwrite each other's objects every minute.

use std::time::SystemTime;

use anyhow::{Result, bail};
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
}

impl Entry {
    pub fn new(text: &str, modified: SystemTime, server: &str) -> Entry {
        let modified = Timestamp::try_from(modified).unwrap_or_default();
        Entry { sha256: hex::encode(Sha256::digest(text)), modified, server: server.to_owned() }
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

/// Records `own` as the newest copy of the file `name`; fails if another server has a newer one.
pub async fn claim(client: &kube::Client, name: &str, own: Entry) -> Result<()> {
    let key = name.replace(|letter: char| !letter.is_ascii_alphanumeric() && !"-._".contains(letter), "__");
    let mut map = read(client).await?;
    let data = map.data.get_or_insert_default();
    let recorded = data.get(&key).and_then(|text| serde_json::from_str(text).ok());
    let Some(newest) = replacement(own, recorded)? else { return Ok(()) };
    data.insert(key, serde_json::to_string(&newest)?);
    Api::namespaced(client.clone(), SYSTEM_NAMESPACE).replace(NAME, &PostParams::default(), &map).await?;
    Ok(())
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
        Some(Entry { server, .. }) => {
            bail!(
                "{server} has applied a newer file of this name: copy it to {}, or remove the file there",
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
