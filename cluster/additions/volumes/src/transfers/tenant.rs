//! Checks that the backup of a restore is one of the volume's tenant.
//!
//! A new volume needs no check here: the controller of claims or an administrator's undo has created it for one claim and one
//! backup.

use client::Api;
use k8s_openapi::api::core::v1::{Namespace, PersistentVolume};
use rules::volume_transfer::{Source, Transfer};
use rules::volumes::claim_ref;

use super::snapshot::Ownership;
use crate::identity::Origin;
use crate::records::Records;
use crate::sabotage::{self, Sabotage};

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
    let is_name = |name: &&String| api::formats::names::subdomain(name).is_empty();
    if !is_name(&&source.repository) {
        return Ok(Ownership::Unknown);
    }
    let record = Records::new(client).read(&source.repository).await?;
    let Some(backup) = record.find(&source.snapshot) else { return Ok(Ownership::Unknown) };
    let namespace = match claim_ref(volume).and_then(|claim| claim.namespace.as_ref()).filter(is_name) {
        Some(name) => Api::<Namespace>::all(client.clone()).get_opt(name).await?,
        None => None,
    };
    let is_own = backup.is_for(volume, namespace.as_ref(), record.grant.as_deref())
        || Origin::from_volume(volume)
            .is_some_and(|origin| origin.backup == backup.id && origin.owner.has(volume))
        || sabotage::is(Sabotage::TenantsIgnored);
    Ok(if is_own { Ownership::Own } else { Ownership::Foreign })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::object;
    use rules::volume_transfer::{BackupRef, Place};
    use serde_json::json;

    #[tokio::test]
    async fn the_record_names_the_tenant_of_a_backup() {
        let api = crate::testing::api().await;
        let backups = json!([{"id": "1", "namespace": "first", "namespaceUid": "first"}]);
        api.put("/apis/trireme.io/v1/volumerepositories/v", json!({"status": {"backups": backups}}));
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
