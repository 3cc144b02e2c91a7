//! Ordinals in the names and labels of pods and claims.

use crate::common::objects::{Labels, name};
use k8s_openapi::api::{
    apps::v1::StatefulSet,
    core::v1::{PersistentVolumeClaim, Pod},
};

pub(super) const POD_NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";
const INDEX_LABEL: &str = "apps.kubernetes.io/pod-index";

/// Returns the ordinal in the pod's name.
pub(super) fn ordinal(set: &StatefulSet, pod: &Pod) -> Option<i32> {
    parse_ordinal(set, name(&pod.metadata))
}

fn parse_ordinal(set: &StatefulSet, pod_name: &str) -> Option<i32> {
    let rest = pod_name.strip_prefix(name(&set.metadata))?.strip_prefix('-')?;
    rest.parse().ok().filter(|n: &i32| *n >= 0 && n.to_string() == rest)
}

pub(super) fn claim_templates(set: &StatefulSet) -> impl Iterator<Item = &PersistentVolumeClaim> {
    set.spec.iter().flat_map(|spec| spec.volume_claim_templates.iter().flatten())
}

/// Returns whether the claim of this name belongs to a pod of `set`.
pub(super) fn has_claim(set: &StatefulSet, claim: &str) -> bool {
    claim_templates(set).any(|template| {
        let pod = claim.strip_prefix(name(&template.metadata)).and_then(|rest| rest.strip_prefix('-'));
        pod.is_some_and(|pod| parse_ordinal(set, pod).is_some())
    })
}

/// Returns the labels by which a Service can select one pod.
pub(super) fn identity_labels(pod_name: &str, number: i32) -> Labels {
    [(POD_NAME_LABEL, pod_name.to_owned()), (INDEX_LABEL, number.to_string())]
        .map(|(key, value)| (key.to_owned(), value))
        .into()
}
