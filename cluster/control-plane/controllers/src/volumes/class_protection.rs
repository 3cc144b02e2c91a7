//! Protection of VolumeAttributesClasses: a finalizer keeps a class while claims or volumes refer to it.

use super::protection::with_finalizer;
use crate::{
    common::api_errors::ignore_not_found,
    context::ControllerContext,
    controller::{Controller, changed_keys, mapped_keys, run_controller},
};
use client::{Api, ObjectKey};
use k8s_openapi::api::{
    core::v1::{PersistentVolume, PersistentVolumeClaim},
    storage::v1::VolumeAttributesClass,
};
use kube::api::PostParams;
use std::time::Duration;

const FINALIZER: &str = "kubernetes.io/vac-protection";

pub(crate) async fn run(context: ControllerContext) {
    let caches = &context.caches;
    let key = |class: &str| ObjectKey::new("", class);
    // Only a removed reference can release a class.
    let claims = mapped_keys(&caches.claims, move |change| {
        change.old.iter().flat_map(|claim| classes_of_claim(claim)).map(key).collect::<Vec<_>>()
    });
    let volumes = mapped_keys(&caches.volumes, move |change| {
        change.old.as_ref().and_then(|volume| class_of_volume(volume)).map(key)
    });
    let sources = vec![changed_keys(&caches.attributes_classes), claims, volumes];
    run_controller(context.clone(), ClassProtectionController { context }, sources).await;
}

struct ClassProtectionController {
    context: ControllerContext,
}

impl Controller for ClassProtectionController {
    fn name(&self) -> &'static str {
        "volumeattributesclass-protection"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let caches = &self.context.caches;
        let Some(class) = caches.attributes_classes.get("", &key.name) else { return Ok(None) };
        if class.metadata.deletion_timestamp.is_some() && !self.is_used(&key.name) {
            // The caches may lack a reference that is older than the deletion.
            let revision =
                class.metadata.resource_version.as_deref().and_then(|r| r.parse().ok()).unwrap_or(0);
            tokio::join!(caches.claims.catch_up(revision), caches.volumes.catch_up(revision));
        }
        let is_in_use = class.metadata.deletion_timestamp.is_some() && self.is_used(&key.name);
        if let Some(metadata) = with_finalizer(&class.metadata, FINALIZER, is_in_use) {
            let api: Api<VolumeAttributesClass> = Api::all(self.context.client.clone());
            let changed = VolumeAttributesClass { metadata, ..(*class).clone() };
            ignore_not_found(api.replace(&key.name, &PostParams::default(), &changed).await)?;
        }
        Ok(None)
    }
}

impl ClassProtectionController {
    fn is_used(&self, class: &str) -> bool {
        let caches = &self.context.caches;
        caches.claims.list().iter().any(|claim| classes_of_claim(claim).any(|c| c == class))
            || caches.volumes.list().iter().any(|volume| class_of_volume(volume) == Some(class))
    }
}

/// Returns the classes that the claim has, should have, or is changed to.
fn classes_of_claim(claim: &PersistentVolumeClaim) -> impl Iterator<Item = &str> {
    let desired = claim.spec.as_ref().and_then(|spec| spec.volume_attributes_class_name.as_deref());
    let status = claim.status.as_ref();
    let current = status.and_then(|status| status.current_volume_attributes_class_name.as_deref());
    let target = status.and_then(|status| {
        status.modify_volume_status.as_ref()?.target_volume_attributes_class_name.as_deref()
    });
    [desired, current, target].into_iter().flatten().filter(|class| !class.is_empty())
}

fn class_of_volume(volume: &PersistentVolume) -> Option<&str> {
    volume.spec.as_ref()?.volume_attributes_class_name.as_deref().filter(|class| !class.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::object;
    use serde_json::json;

    #[test]
    fn claims_refer_to_old_and_new_classes() {
        let claim: PersistentVolumeClaim = object(json!({ "spec": { "volumeAttributesClassName": "gold" },
            "status": { "currentVolumeAttributesClassName": "silver",
                "modifyVolumeStatus": { "status": "InProgress", "targetVolumeAttributesClassName": "gold" } } }));
        assert_eq!(classes_of_claim(&claim).collect::<Vec<_>>(), ["gold", "silver", "gold"]);
        assert_eq!(classes_of_claim(&object(json!({}))).count(), 0);
    }
}
