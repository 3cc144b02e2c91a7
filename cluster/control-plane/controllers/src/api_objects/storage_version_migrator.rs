//! Runs StorageVersionMigrations. An empty patch makes the API server store an object again if it is in an earlier version.
//! Earlier keys are replaced by `storage_migration`, which a migration waits for. An interrupted migration starts again.

use crate::{
    common::{
        api_errors::{error_message, ignore_not_found},
        definitions::definitions,
        discovered::{Meta, discover},
        objects::{creation_time, name, remaining, set_condition, update_status},
    },
    context::ControllerContext,
    controller::{Controller, changed_keys, run_controller},
};
use client::{Api, ObjectKey, newer_kinds::StorageVersionMigration};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::{
    Client,
    api::{ApiResource, DynamicObject, ListParams, Patch, PatchParams},
};
use serde_json::json;
use std::time::Duration;

/// Time for which an unknown resource may still appear: its definition can be applied together with the migration.
const WAIT_FOR_RESOURCE: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_secs(5);
const PAGE: u32 = 500;

pub(crate) async fn run(context: ControllerContext) {
    let sources = vec![changed_keys(&context.caches.migrations)];
    run_controller(context.clone(), Migrator { context }, sources).await;
}

struct Migrator {
    context: ControllerContext,
}

impl Controller for Migrator {
    fn name(&self) -> &'static str {
        "storage-version-migrator-controller"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let ControllerContext { caches, client, .. } = &self.context;
        let Some(migration) = caches.migrations.get("", &key.name) else { return Ok(None) };
        let is = |kind: &str| {
            migration
                .status
                .conditions
                .iter()
                .flatten()
                .any(|found| found.type_ == kind && found.status == "True")
        };
        if is("Succeeded") || is("Failed") {
            return Ok(None);
        }
        let wanted = &migration.spec.resource;
        let mut served = discover(client).await?.into_iter();
        let Some(found) = served
            .find(|found| found.resource.group == wanted.group && found.resource.plural == wanted.resource)
        else {
            if remaining(creation_time(&migration.metadata), WAIT_FOR_RESOURCE, Timestamp::now()).is_some() {
                return Ok(Some(POLL_INTERVAL));
            }
            let message =
                format!("the API has no resource {:?} in the group {:?}", wanted.resource, wanted.group);
            return self.report(&migration, "Failed", &message).await;
        };
        if !is("Running") {
            return self.report(&migration, "Running", "").await;
        }
        if !crate::api_objects::storage_migration::is_complete(client).await? {
            return Ok(Some(POLL_INTERVAL));
        }
        // The storage version of a built-in kind never changes, and admission could change running workloads.
        if found.is_built_in() {
            return self.report(&migration, "Succeeded", "").await;
        }
        let of_definitions = Api::<DynamicObject>::all_with(client.clone(), &definitions());
        let definition = of_definitions.get_opt(&found.name()).await?;
        for object in list_keys(client, &found.resource).await? {
            if caches.migrations.get("", &key.name).is_none() {
                return Ok(None);
            }
            match rewrite(client, &found.resource, &object).await {
                Err(error) if is_final(&error) => {
                    let message = format!("cannot store {object} again: {}", error_message(&error));
                    return self.report(&migration, "Failed", &message).await;
                }
                other => other?,
            }
        }
        if let Some(before) = definition
            && !forget_earlier_versions(&of_definitions, &before).await?
        {
            return Ok(Some(Duration::ZERO));
        }
        self.report(&migration, "Succeeded", "").await
    }
}

impl Migrator {
    /// Sets the condition `Running`, `Succeeded` or `Failed`.
    async fn report(
        &self,
        migration: &StorageVersionMigration,
        state: &str,
        message: &str,
    ) -> Result<Option<Duration>, kube::Error> {
        let condition = |kind: &str, status: &str, reason: String, message: &str| Condition {
            type_: kind.to_owned(),
            status: status.to_owned(),
            reason,
            message: message.chars().take(4096).collect(),
            last_transition_time: Time(Timestamp::now()),
            observed_generation: None,
        };
        let mut next = migration.clone();
        let conditions = next.status.conditions.get_or_insert_default();
        if state == "Running" {
            set_condition(
                conditions,
                condition(state, "True", "StorageVersionMigrationInProgress".into(), ""),
            );
        } else {
            set_condition(conditions, condition("Running", "False", "MigrationCompleted".into(), ""));
            set_condition(
                conditions,
                condition(state, "True", format!("StorageVersionMigration{state}"), message),
            );
        }
        next.status.resource_version =
            next.status.resource_version.or(migration.metadata.resource_version.clone());
        update_status(&Api::all(self.context.client.clone()), &self.context.caches.migrations, &next).await?;
        Ok(None)
    }
}

/// Lists all objects before the first is written: the list's revision would expire during a long migration.
async fn list_keys(client: &Client, resource: &ApiResource) -> Result<Vec<ObjectKey>, kube::Error> {
    let api = Api::<Meta>::all_with(client.clone(), resource);
    let mut params = ListParams::default().limit(PAGE);
    let mut keys = Vec::new();
    loop {
        let page = api.list(&params).await?;
        keys.extend(page.items.iter().map(ObjectKey::from_object));
        params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
        if params.continue_token.is_none() {
            return Ok(keys);
        }
    }
}

async fn rewrite(client: &Client, resource: &ApiResource, key: &ObjectKey) -> Result<(), kube::Error> {
    let api: Api<Meta> = match &*key.namespace {
        "" => Api::all_with(client.clone(), resource),
        namespace => Api::namespaced_with(client.clone(), namespace, resource),
    };
    ignore_not_found(api.patch(&key.name, &PatchParams::default(), &Patch::Merge(json!({}))).await).map(drop)
}

/// Returns whether the request would be refused again, for example by a policy.
fn is_final(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if matches!(status.code, 400 | 403 | 405 | 413 | 422))
}

/// Leaves only the storage version in `status.storedVersions`. Returns false if the definition has changed since `before`.
async fn forget_earlier_versions(
    api: &Api<DynamicObject>,
    before: &DynamicObject,
) -> Result<bool, kube::Error> {
    let now = api.get(name(&before.metadata)).await?;
    if (&now.metadata.uid, now.metadata.generation) != (&before.metadata.uid, before.metadata.generation) {
        return Ok(false);
    }
    let versions = now.data["spec"]["versions"].as_array().into_iter().flatten();
    let stored: Vec<_> =
        versions.filter(|version| version["storage"] == true).map(|version| &version["name"]).collect();
    let patch = json!({"metadata": {"resourceVersion": now.metadata.resource_version}, "status": {"storedVersions": stored}});
    api.patch_status(name(&now.metadata), &PatchParams::default(), &Patch::Merge(patch)).await?;
    Ok(true)
}
