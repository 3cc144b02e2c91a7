//! Checks that the backup of a restore is one of the volume's tenant.
//!
//! A new volume needs no check here: the provisioner or an administrator's undo has created it for one claim and one backup.

use super::snapshot::Ownership;
use crate::objects::api_in;
use client::Api;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, PersistentVolume};
use kube::ResourceExt;
use rules::{
    volume_backups::{GRANT, NAMESPACE, VolumeRecord, record_name},
    volume_transfer::{Source, Transfer},
    volumes::claim_ref,
};

/// Reads from the API, because a cache could lack a new grant, or have an earlier namespace.
pub(super) async fn ownership(
    client: &kube::Client,
    volume: &PersistentVolume,
    transfer: &Transfer,
) -> Result<Ownership, kube::Error> {
    let source = match &transfer.source {
        Source::Backup(source) if transfer.is_open() && transfer.from.is_some() => source,
        _ => return Ok(Ownership::Own),
    };
    let is_name = |name: &&String| api::names::subdomain(name).is_empty();
    if !is_name(&&source.repository) {
        return Ok(Ownership::Unknown);
    }
    let map = api_in::<ConfigMap>(client, NAMESPACE).get_opt(&record_name(&source.repository)).await?;
    let map = map.unwrap_or_default();
    let mut backups = VolumeRecord::from_config_map(&map).into_iter().flat_map(|record| record.backups);
    let Some(backup) = backups.find(|backup| backup.id == source.snapshot) else {
        return Ok(Ownership::Unknown);
    };
    let namespace = match claim_ref(volume).and_then(|claim| claim.namespace.as_ref()).filter(is_name) {
        Some(name) => Api::<Namespace>::all(client.clone()).get_opt(name).await?,
        None => None,
    };
    let grant = map.annotations().get(GRANT).map(String::as_str);
    Ok(if backup.is_for(volume, namespace.as_ref(), grant) { Ownership::Own } else { Ownership::Foreign })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::object;
    use fake_api::FakeApi;
    use rules::volume_backups::RECORD_KEY;
    use rules::volume_transfer::{BackupRef, Place};
    use serde_json::json;

    #[tokio::test]
    async fn the_record_names_the_tenant_of_a_backup() {
        let api = FakeApi::default();
        let backups = json!([{"id": "1", "namespace": "first", "namespaceUid": "first"}]);
        api.put(
            "/api/v1/namespaces/kube-system/configmaps/trireme-backups-v",
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "trireme-backups-v"},
                "data": {RECORD_KEY: json!({"backups": backups}).to_string()}}),
        );
        for (name, repository, expected) in [
            ("first", "v", Ownership::Own),
            ("second", "v", Ownership::Foreign),
            ("first", "w", Ownership::Unknown),
        ] {
            api.put(
                &format!("/api/v1/namespaces/{name}"),
                json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "uid": name}}),
            );
            let volume =
                object(json!({"spec": {"claimRef": {"namespace": name, "name": "db", "uid": name}}}));
            let backup =
                BackupRef { server: "s".into(), repository: repository.into(), snapshot: "1".into() };
            let from = Some(Place { node: "n1".into(), directory: "v".into() });
            let transfer = Transfer { source: Source::Backup(backup), from, ..Transfer::default() };
            assert_eq!(ownership(&api.client(), &volume, &transfer).await.unwrap(), expected, "{name}");
        }
    }
}
