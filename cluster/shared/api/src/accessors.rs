//! Reads the annotations and conditions of objects, in all three representations: the types of k8s-openapi, [`json::Value`]
//! and `serde_json::Value`.

use k8s_openapi::api::apps::v1::{DeploymentCondition, DeploymentStatus};
use k8s_openapi::api::batch::v1::{JobCondition, JobStatus};
use k8s_openapi::api::core::v1::{
    Node, NodeCondition, NodeStatus, PersistentVolumeClaim, PersistentVolumeClaimCondition, Pod,
    PodCondition, PodStatus, Service,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, ObjectMeta};

use crate::json;

/// Typed metadata, or a whole object in JSON.
pub trait Annotated {
    fn annotation(&self, key: &str) -> Option<&str>;
}

/// A whole object, or a typed status.
pub trait Conditions {
    type Condition;

    fn conditions(&self) -> &[Self::Condition];

    fn type_and_status(condition: &Self::Condition) -> (&str, &str);

    /// Returns the first condition of a type.
    fn condition(&self, kind: &str) -> Option<&Self::Condition> {
        self.conditions().iter().find(|condition| Self::type_and_status(condition).0 == kind)
    }

    /// Returns `True`, `False` or `Unknown`, if there is such a condition.
    fn condition_status(&self, kind: &str) -> Option<&str> {
        self.condition(kind).map(|condition| Self::type_and_status(condition).1)
    }

    /// Returns the first condition with this type and status.
    fn condition_with(&self, kind: &str, status: &str) -> Option<&Self::Condition> {
        self.conditions().iter().find(|condition| Self::type_and_status(condition) == (kind, status))
    }

    /// Returns whether a condition of this type has the status `True`.
    fn is_true(&self, kind: &str) -> bool {
        self.condition_with(kind, "True").is_some()
    }
}

impl Annotated for ObjectMeta {
    fn annotation(&self, key: &str) -> Option<&str> {
        self.annotations.as_ref()?.get(key).map(String::as_str)
    }
}

macro_rules! for_json {
    ($($value:ty),*) => {$(
        impl Annotated for $value {
            fn annotation(&self, key: &str) -> Option<&str> {
                self["metadata"]["annotations"][key].as_str()
            }
        }

        impl Conditions for $value {
            type Condition = Self;

            fn conditions(&self) -> &[Self] {
                self["status"]["conditions"].as_array().map_or(&[], |all| &all[..])
            }

            fn type_and_status(condition: &Self) -> (&str, &str) {
                (condition["type"].as_str().unwrap_or_default(), condition["status"].as_str().unwrap_or_default())
            }
        }
    )*};
}

for_json!(json::Value, serde_json::Value);

/// Each row has a type, the field with its status unless it is one, and the type of its conditions.
macro_rules! for_types {
    ($($holder:ident $(.$status:ident)?: $condition:ty,)*) => {$(
        impl Conditions for $holder {
            type Condition = $condition;

            fn conditions(&self) -> &[$condition] {
                let status = Some(self)$(.and_then(|object| object.$status.as_ref()))?;
                status.and_then(|status| status.conditions.as_deref()).unwrap_or_default()
            }

            fn type_and_status(condition: &$condition) -> (&str, &str) {
                (&condition.type_, &condition.status)
            }
        }
    )*};
}

for_types! {
    DeploymentStatus: DeploymentCondition,
    JobStatus: JobCondition,
    Node.status: NodeCondition,
    NodeStatus: NodeCondition,
    PersistentVolumeClaim.status: PersistentVolumeClaimCondition,
    Pod.status: PodCondition,
    PodStatus: PodCondition,
    Service.status: Condition,
}
