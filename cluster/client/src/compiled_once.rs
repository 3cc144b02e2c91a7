//! Decoders and encoders of the kinds that several crates use.
//!
//! A generic function is compiled in every crate that calls it. Crates that are not optimised for speed use the copy of a
//! dependency instead, if there is one: this list makes this crate contain it. It has no other effect.

use k8s_openapi::api::authentication::v1::{TokenRequest, TokenReview};
use k8s_openapi::api::authorization::v1::SubjectAccessReview;
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{
    ConfigMap, Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, Secret, Service, ServiceAccount,
};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceSlice};
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode, StorageClass, VolumeAttachment};
use kube::core::ObjectList;
use serde_json::Result;

macro_rules! compile {
    ($($kind:ty),* $(,)?) => {$(
        const _: () = {
            #[used]
            static DECODE: fn(&'static str) -> Result<$kind> = serde_json::from_str;
            #[used]
            static DECODE_LIST: fn(&'static str) -> Result<ObjectList<$kind>> = serde_json::from_str;
            #[used]
            static ENCODE: fn(&$kind) -> Result<Vec<u8>> = serde_json::to_vec;
        };
    )*};
}

compile!(
    CSIDriver,
    CSINode,
    CertificateSigningRequest,
    ConfigMap,
    EndpointSlice,
    Lease,
    Namespace,
    Node,
    PersistentVolume,
    PersistentVolumeClaim,
    Pod,
    ResourceClaim,
    ResourceSlice,
    Secret,
    Service,
    ServiceAccount,
    StorageClass,
    SubjectAccessReview,
    TokenRequest,
    TokenReview,
    VolumeAttachment,
);
