//! Passes [`KEEP_DATA`] from claims and classes to their volumes, by the rule of [`rules::keep_data`].

use super::LOCAL_PROVISIONER;
use crate::context::ControllerContext;
use api::accessors::Annotated;
use api::annotations::KEEP_DATA;
use client::Api;
use k8s_openapi::api::{
    core::v1::{PersistentVolume, PersistentVolumeClaim},
    storage::v1::StorageClass,
};
use kube::api::{ObjectMeta, PostParams};
use rules::volumes::{PROVISIONED_BY, annotate, class_of_volume, is_bound, is_reserved_for, volume_name};

/// Returns whether the node keeps the data of a deleted volume. The volume's annotation overrides that of its class.
pub fn keeps_data(volume: &PersistentVolume, class: Option<&StorageClass>) -> bool {
    let of_class = class.and_then(|class| class.metadata.annotation(KEEP_DATA));
    rules::keep_data::is_kept(volume.metadata.annotation(KEEP_DATA), of_class)
}

/// Updates the inherited annotation in the metadata of a volume.
pub(super) fn inherit(volume: &mut ObjectMeta, claim: &PersistentVolumeClaim, class: Option<&StorageClass>) {
    let of_class = class.map(|class| class.metadata.annotation(KEEP_DATA));
    let value = rules::keep_data::inherited(
        volume.annotation(KEEP_DATA),
        claim.metadata.annotation(KEEP_DATA),
        of_class,
    );
    if let Some(value) = value.map(str::to_owned) {
        annotate(volume, KEEP_DATA, &value);
    } else if let Some(annotations) = &mut volume.annotations {
        annotations.remove(KEEP_DATA);
    }
}

/// Writes the inherited annotation to the volume of a bound claim. For a claim that is being deleted, the caches are not trusted.
pub(super) async fn pass_on(
    context: &ControllerContext,
    claim: &PersistentVolumeClaim,
) -> Result<(), kube::Error> {
    // A tenant can write any text into the name, which becomes part of a path.
    if !is_bound(claim) || !api::formats::names::subdomain(volume_name(claim)).is_empty() {
        return Ok(());
    }
    let is_local =
        |volume: &PersistentVolume| volume.metadata.annotation(PROVISIONED_BY) == Some(LOCAL_PROVISIONER);
    let is_current = |volume: &PersistentVolume| {
        let mut metadata = volume.metadata.clone();
        inherit(&mut metadata, claim, context.caches.classes.get("", class_of_volume(volume)).as_deref());
        metadata == volume.metadata
    };
    let cached = context.caches.volumes.get("", volume_name(claim));
    if claim.metadata.deletion_timestamp.is_none()
        && cached.is_none_or(|volume| !is_local(&volume) || is_current(&volume))
    {
        return Ok(());
    }
    let api: Api<PersistentVolume> = Api::all(context.client.clone());
    let volume = api.get_opt(volume_name(claim)).await?;
    let Some(volume) = volume.filter(|volume| is_local(volume) && is_reserved_for(volume, claim)) else {
        return Ok(());
    };
    let class = read_class(context, &volume).await?;
    let mut changed = volume.clone();
    inherit(&mut changed.metadata, claim, class.as_ref());
    if changed != volume {
        let written = api.replace(volume_name(claim), &PostParams::default(), &changed).await?;
        context.caches.volumes.record_write(written);
    }
    Ok(())
}

/// Reads the class of a volume from the API.
pub(super) async fn read_class(
    context: &ControllerContext,
    volume: &PersistentVolume,
) -> Result<Option<StorageClass>, kube::Error> {
    let api: Api<StorageClass> = Api::all(context.client.clone());
    match class_of_volume(volume) {
        "" => Ok(None),
        class => api.get_opt(class).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rules::keep_data::{BY_CLAIM, BY_CLASS};

    #[test]
    fn volumes_follow_claims_and_classes_unless_they_have_a_value_of_their_own() {
        let meta = |value: &str| {
            let mut meta = ObjectMeta::default();
            if !value.is_empty() {
                annotate(&mut meta, KEEP_DATA, value);
            }
            meta
        };
        for (own, of_claim, of_class, expected) in [
            ("", "false", Some("true"), BY_CLAIM),
            (BY_CLAIM, "", Some(""), ""),
            ("", "False", Some("True"), BY_CLAIM),
            (BY_CLAIM, "True", Some(""), ""),
            (BY_CLASS, "keep", Some("flase"), ""),
            (BY_CLAIM, "true", Some("false"), BY_CLASS),
            (BY_CLASS, "true", None, BY_CLASS),
            (BY_CLASS, "", Some(""), ""),
            ("false", "true", Some("true"), "false"),
            ("true", "false", Some("false"), "true"),
        ] {
            let mut volume = meta(own);
            let claim = PersistentVolumeClaim { metadata: meta(of_claim), ..Default::default() };
            let class = of_class.map(|value| StorageClass { metadata: meta(value), ..Default::default() });
            inherit(&mut volume, &claim, class.as_ref());
            assert_eq!(volume.annotation(KEEP_DATA).unwrap_or(""), expected, "{own} {of_claim} {of_class:?}");
        }
    }
}
