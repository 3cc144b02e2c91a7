//! JSON decoders and encoders of API objects, compiled once.
//!
//! serde's functions are generic: the decoder of a kind, which is large, is compiled again for each type of input, and in
//! each crate that is optimised for speed. The implementations here are not generic, so callers only link to them. Crates
//! that are not optimised for speed also reuse their code for the requests of `kube::Api`.

use crate::newer_kinds;
use k8s_openapi::api::{
    admissionregistration, apps, autoscaling, batch, certificates, coordination, core, discovery,
    flowcontrol, networking, policy, rbac, resource, scheduling, storage,
};
use kube::api::DynamicObject;
use serde::de::Error as _;
use serde_json::{Error, Value};

/// Kinds that can be decoded, which every cache requires. To cache another built-in kind, add it to the list in this file.
pub trait FromJson: Sized {
    /// Decodes an object from its text.
    fn from_json(text: &str) -> Result<Self, Error>;

    /// Decodes an object through its text, which saves compiling a second decoder.
    fn from_value(object: &Value) -> Result<Self, Error> {
        Self::from_json(&object.to_string()).map_err(without_position)
    }
}

/// Kinds that can be encoded, which packed caches and copies on disk require.
pub trait ToJson {
    /// Returns the text of the object.
    fn to_json(&self) -> Result<String, Error>;
}

/// Kinds that can be embedded in other JSON documents.
pub trait ToValue {
    /// Returns the object as a JSON value.
    fn to_value(&self) -> Value;
}

/// Removes line and column, which refer to a text that the user never saw.
fn without_position(error: Error) -> Error {
    let position = format!(" at line {} column {}", error.line(), error.column());
    Error::custom(error.to_string().trim_end_matches(&position))
}

macro_rules! from_json {
    ($($kind:ty),* $(,)?) => {$(
        impl FromJson for $kind {
            fn from_json(text: &str) -> Result<Self, Error> {
                serde_json::from_str(text)
            }
        }
    )*};
}

macro_rules! to_json {
    ($($kind:ty),* $(,)?) => {$(
        impl ToJson for $kind {
            fn to_json(&self) -> Result<String, Error> {
                serde_json::to_string(self)
            }
        }
    )*};
}

macro_rules! to_value {
    ($($kind:ty),* $(,)?) => {$(
        impl ToValue for $kind {
            fn to_value(&self) -> Value {
                serde_json::to_value(self).expect("an API object is JSON")
            }
        }
    )*};
}

from_json!(
    admissionregistration::v1::ValidatingAdmissionPolicy,
    apps::v1::ControllerRevision,
    apps::v1::DaemonSet,
    apps::v1::Deployment,
    apps::v1::ReplicaSet,
    apps::v1::StatefulSet,
    autoscaling::v2::HorizontalPodAutoscaler,
    batch::v1::CronJob,
    batch::v1::Job,
    certificates::v1::CertificateSigningRequest,
    coordination::v1::Lease,
    core::v1::ConfigMap,
    core::v1::Endpoints,
    core::v1::Namespace,
    core::v1::Node,
    core::v1::PersistentVolume,
    core::v1::PersistentVolumeClaim,
    core::v1::Pod,
    core::v1::ReplicationController,
    core::v1::ResourceQuota,
    core::v1::Secret,
    core::v1::Service,
    core::v1::ServiceAccount,
    discovery::v1::EndpointSlice,
    flowcontrol::v1::FlowSchema,
    flowcontrol::v1::PriorityLevelConfiguration,
    networking::v1::IPAddress,
    networking::v1::Ingress,
    networking::v1::IngressClass,
    networking::v1::NetworkPolicy,
    networking::v1::ServiceCIDR,
    policy::v1::PodDisruptionBudget,
    rbac::v1::ClusterRole,
    resource::v1::DeviceClass,
    resource::v1::ResourceClaim,
    resource::v1::ResourceClaimTemplate,
    resource::v1::ResourceSlice,
    scheduling::v1alpha2::PodGroup,
    storage::v1::CSIDriver,
    storage::v1::CSINode,
    storage::v1::CSIStorageCapacity,
    storage::v1::StorageClass,
    storage::v1::VolumeAttachment,
    storage::v1::VolumeAttributesClass,
    newer_kinds::ClusterTrustBundle,
    newer_kinds::DeviceTaintRule,
    newer_kinds::PodCertificateRequest,
    newer_kinds::StorageVersionMigration,
    DynamicObject,
);

to_json!(
    apps::v1::Deployment,
    apps::v1::ReplicaSet,
    batch::v1::Job,
    certificates::v1::CertificateSigningRequest,
    coordination::v1::Lease,
    core::v1::Binding,
    core::v1::ConfigMap,
    core::v1::Namespace,
    core::v1::Node,
    core::v1::PersistentVolume,
    core::v1::PersistentVolumeClaim,
    core::v1::Pod,
    core::v1::Secret,
    core::v1::Service,
    discovery::v1::EndpointSlice,
    networking::v1::NetworkPolicy,
    networking::v1::ServiceCIDR,
    newer_kinds::ClusterTrustBundle,
    resource::v1::ResourceClaim,
    DynamicObject,
);

to_value!(core::v1::Node, core::v1::PersistentVolumeClaim, core::v1::Pod);

#[cfg(test)]
mod tests {
    use super::FromJson;
    use k8s_openapi::api::core::v1::Service;
    use serde_json::json;

    #[test]
    fn errors_in_values_name_no_position() {
        let error = Service::from_value(&json!({"spec": {"ports": "none"}})).unwrap_err();
        assert_eq!(error.to_string(), r#"invalid type: string "none", expected a sequence"#);
    }
}
