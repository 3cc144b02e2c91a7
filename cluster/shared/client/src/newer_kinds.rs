//! Kinds that are stable since Kubernetes 1.37. Their specs and statuses have the types of the beta versions in
//! `k8s-openapi`, whose own kinds reject another `apiVersion`.

use k8s_openapi::api::certificates::v1beta1::ClusterTrustBundleSpec;
use k8s_openapi::api::certificates::v1beta1::{PodCertificateRequestSpec, PodCertificateRequestStatus};
use k8s_openapi::api::resource::v1::DeviceTaint;
use k8s_openapi::api::resource::v1beta2::{DeviceTaintRuleStatus, DeviceTaintSelector};
use k8s_openapi::api::storagemigration::v1beta1::{
    StorageVersionMigrationSpec, StorageVersionMigrationStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{ClusterResourceScope, NamespaceResourceScope};
use serde::ser::SerializeMap;
use serde::{Deserialize, Serialize, Serializer};

macro_rules! kind {
    ($kind:ident, $group:literal, $plural:literal, $scope:ty, $spec:ty $(, $status:ident: $status_type:ty)?) => {
        #[doc = concat!("`", stringify!($kind), "` of `", $group, "/v1`.")]
        #[derive(Clone, Debug, Default, PartialEq, Deserialize)]
        #[serde(default)]
        pub struct $kind {
            pub metadata: ObjectMeta,
            pub spec: $spec,
            $(pub $status: $status_type,)?
        }

        impl k8s_openapi::Resource for $kind {
            const API_VERSION: &'static str = concat!($group, "/v1");
            const GROUP: &'static str = $group;
            const KIND: &'static str = stringify!($kind);
            const VERSION: &'static str = "v1";
            const URL_PATH_SEGMENT: &'static str = $plural;
            type Scope = $scope;
        }

        impl k8s_openapi::Metadata for $kind {
            type Ty = ObjectMeta;

            fn metadata(&self) -> &ObjectMeta {
                &self.metadata
            }

            fn metadata_mut(&mut self) -> &mut ObjectMeta {
                &mut self.metadata
            }
        }

        impl Serialize for $kind {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let mut object = serializer.serialize_map(None)?;
                object.serialize_entry("apiVersion", concat!($group, "/v1"))?;
                object.serialize_entry("kind", stringify!($kind))?;
                object.serialize_entry("metadata", &self.metadata)?;
                object.serialize_entry("spec", &self.spec)?;
                $(object.serialize_entry("status", &self.$status)?;)?
                object.end()
            }
        }
    };
}

kind!(
    ClusterTrustBundle,
    "certificates.k8s.io",
    "clustertrustbundles",
    ClusterResourceScope,
    ClusterTrustBundleSpec
);
kind!(
    PodCertificateRequest,
    "certificates.k8s.io",
    "podcertificaterequests",
    NamespaceResourceScope,
    PodCertificateRequestSpec,
    status: PodCertificateRequestStatus
);
kind!(
    DeviceTaintRule,
    "resource.k8s.io",
    "devicetaintrules",
    ClusterResourceScope,
    DeviceTaintRuleSpec,
    status: DeviceTaintRuleStatus
);
kind!(
    StorageVersionMigration,
    "storagemigration.k8s.io",
    "storageversionmigrations",
    ClusterResourceScope,
    StorageVersionMigrationSpec,
    status: StorageVersionMigrationStatus
);

/// A taint, and the devices that get it.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DeviceTaintRuleSpec {
    /// `None` selects no device.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub device_selector: Option<DeviceTaintSelector>,
    pub taint: DeviceTaint,
}

impl DeviceTaintRuleSpec {
    /// Returns whether the rule applies to a device.
    pub fn selects(&self, driver: &str, pool: &str, device: &str) -> bool {
        self.device_selector.as_ref().is_some_and(|selector| {
            [(&selector.driver, driver), (&selector.pool, pool), (&selector.device, device)]
                .iter()
                .all(|(wanted, actual)| wanted.as_deref().is_none_or(|wanted| wanted == *actual))
        })
    }
}
