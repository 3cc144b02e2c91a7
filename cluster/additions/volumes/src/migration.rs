//! Turns the ConfigMaps in which release 0.4 has stored the records of volumes into VolumeRepositories.
//!
//! Invariant: a server uses no record before it has completed the migration. So a ConfigMap that exists is newer than its
//! VolumeRepository, and replaces it. Several servers can migrate at the same time, because all writes are conditional.

use std::sync::Arc;
use std::time::Duration;

use api::well_known::SYSTEM_NAMESPACE;
use client::Api;
use controllers::common::api_errors::ignore_not_found;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt;
use kube::api::ListParams;

use crate::kinds::{Record, VolumeRepository};
use crate::records::{Records, if_unchanged};

const MAP_PREFIX: &str = "trireme-backups-";
const MAP_LABEL: &str = "trireme.io/volume-backups";
const MAP_KEY: &str = "status.json";
/// Annotation of a ConfigMap with [`Record::grant`].
const MAP_GRANT: &str = "trireme.io/restore-grant";
const RETRY: Duration = Duration::from_secs(2);

/// Returns when all readable ConfigMaps are migrated.
pub async fn run(client: &kube::Client) {
    while let Err(error) = migrate_all(client).await {
        tracing::warn!(%error, "backups and transfers of volumes wait for the migration of their records");
        tokio::time::sleep(RETRY).await;
    }
}

async fn migrate_all(client: &kube::Client) -> kube::Result<()> {
    let maps = Api::<ConfigMap>::namespaced(client.clone(), SYSTEM_NAMESPACE);
    for map in maps.list(&ListParams::default().labels(MAP_LABEL)).await? {
        if let Some(volume) = map.name_any().strip_prefix(MAP_PREFIX) {
            migrate(client, &maps, volume).await?;
        }
    }
    Ok(())
}

async fn migrate(client: &kube::Client, maps: &Api<ConfigMap>, volume: &str) -> kube::Result<()> {
    let (records, name) = (Records::new(client), format!("{MAP_PREFIX}{volume}"));
    // The object is read first. If another server deletes the ConfigMap and changes the object afterwards, the write fails.
    let metadata = records.load(volume).await?.metadata;
    let Some(map) = maps.get_opt(&name).await?.filter(|map| map.metadata.deletion_timestamp.is_none()) else {
        return Ok(());
    };
    let text = map.data.as_ref().and_then(|data| data.get(MAP_KEY)).map_or("", String::as_str);
    let stored: Record = match serde_json::from_str(text) {
        Ok(record) => record,
        Err(error) => {
            tracing::warn!(%error, "the ConfigMap {SYSTEM_NAMESPACE}/{name} is damaged. Delete it: servers rebuild its record from the backup target");
            return Ok(());
        }
    };
    let record =
        Record { volume: volume.to_owned(), grant: map.annotations().get(MAP_GRANT).cloned(), ..stored };
    records.write(VolumeRepository { metadata, status: Arc::new(record) }).await?;
    ignore_not_found(maps.delete(&name, &if_unchanged(&map.metadata)).await).map(drop)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn config_maps_become_objects_unless_they_are_damaged() {
        let api = crate::testing::api().await;
        let records = Records::new(&api.client());
        let path =
            |volume: &str| format!("/api/v1/namespaces/kube-system/configmaps/trireme-backups-{volume}");
        let stored = json!({"backups": [{"id": "1", "claim": "db"}], "deletedHours": 3}).to_string();
        for (volume, text) in [("damaged", "{"), ("first", &stored), ("rolled-back", &stored)] {
            let metadata = json!({"labels": {"trireme.io/volume-backups": "true"},
                "annotations": {"trireme.io/restore-grant": "uid/1"}});
            api.put(&path(volume), json!({"metadata": metadata, "data": {"status.json": text}}));
        }
        records.update("rolled-back", |record| record.deleted_hours = 1).await.unwrap();
        let client = api.client();
        tokio::join!(run(&client), run(&client));
        for volume in ["first", "rolled-back"] {
            let record = records.read(volume).await.unwrap();
            assert_eq!((record.backups[0].owner.claim.as_str(), record.deleted_hours), ("db", 3), "{volume}");
            assert_eq!(record.grant.as_deref(), Some("uid/1"));
            assert!(api.get(&path(volume)).is_none());
        }
        assert!(api.get(&path("damaged")).is_some());
        assert_eq!(records.list().await.unwrap().len(), 2);
    }
}
