//! Total requests and limits of a pod, as the kubelet counts them: from the granted resources in its spec.

use std::collections::BTreeMap;

pub use api::formats::amounts::Amounts;
use api::pods::resources::PodResources;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

/// Returns the requests of the pod, its overhead included.
pub fn requests(pod: &Pod) -> Amounts {
    PodResources::from(pod).requests()
}

/// Returns the limits of the pod. Includes resources that not every container limits: see [`is_limited`].
pub fn limits(pod: &Pod) -> Amounts {
    PodResources::from(pod).limits()
}

/// Returns whether `resource` is limited for the pod as a whole: by limits of all its containers, or by its own.
pub fn is_limited(pod: &Pod, resource: &str) -> bool {
    PodResources::from(pod).is_limited(resource)
}

/// Converts quantities to their API form.
pub fn texts(amounts: &Amounts) -> BTreeMap<String, Quantity> {
    amounts.iter().map(|(name, amount)| (name.clone(), amount.into())).collect()
}
