//! The kinds that webhooks respond with, as the Go structs of Kubernetes. `Option` is a pointer there.
//!
//! Fields that nothing reads are declared too, because kube-apiserver refuses a response if one has the wrong type.

use std::collections::BTreeMap;

use k8s_openapi::api::authentication::v1::TokenReviewSpec;
use k8s_openapi::api::authorization::v1::SubjectAccessReviewSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ListMeta, ObjectMeta};
use serde::Deserialize;

use crate::formats::byte_string::ByteString;
use crate::json::Value;
use crate::status::{self, Status};

macro_rules! go_structs {
    ($($(#[$attribute:meta])* $name:ident $(<$($parameter:ident),*>)? { $($field:ident: $type:ty,)* })*) => {$(
        $(#[$attribute])*
        #[derive(Debug, Default, Deserialize)]
        #[serde(default, rename_all = "camelCase")]
        pub struct $name $(<$($parameter: Default),*>)? { $(pub $field: $type,)* }
    )*};
}

pub type AdmissionReview = Review<AdmissionRequest, AdmissionResponse>;
pub type ConversionReview = Review<ConversionRequest, ConversionResponse>;
pub type TokenReview = Object<TokenReviewSpec, TokenReviewStatus>;
pub type AccessReview = Object<SubjectAccessReviewSpec, AccessReviewStatus>;
pub type ImageReview = Object<ImageReviewSpec, ImageReviewStatus>;

go_structs! {
    TypeMeta { api_version: String, kind: String, }
    Review<Request, Response> { api_version: String, kind: String, request: Option<Request>, response: Option<Response>, }
    Object<Spec, State> { metadata: ObjectMeta, spec: Spec, status: State, }

    AdmissionRequest {
        uid: String, name: String, namespace: String, operation: String, user_info: UserInfo, dry_run: bool,
        kind: Reference, resource: Reference, sub_resource: String,
        request_kind: Reference, request_resource: Reference, request_sub_resource: String,
    }
    /// A kind or a resource.
    Reference { group: String, version: String, kind: String, resource: String, }
    AdmissionResponse {
        uid: String, allowed: bool, status: Option<ResultStatus>, patch: ByteString, patch_type: Option<String>,
        audit_annotations: BTreeMap<String, String>, warnings: Vec<String>,
    }

    ConversionRequest { uid: String, objects: Vec<serde::de::IgnoredAny>, }
    ConversionResponse { uid: String, converted_objects: Vec<Value>, result: ResultStatus, }

    TokenReviewStatus { authenticated: bool, user: UserInfo, audiences: Vec<String>, error: String, }
    UserInfo { username: String, uid: String, groups: Vec<String>, extra: BTreeMap<String, Vec<String>>, }

    #[derive(Clone)]
    AccessReviewStatus { allowed: bool, denied: bool, reason: String, evaluation_error: String, }

    ImageReviewSpec { containers: Vec<Container>, annotations: BTreeMap<String, String>, namespace: String, }
    Container { image: String, }
    #[derive(Clone)]
    ImageReviewStatus { allowed: bool, reason: String, audit_annotations: BTreeMap<String, String>, }

    /// A Status object.
    ResultStatus {
        api_version: String, kind: String, metadata: ListMeta,
        status: String, message: String, reason: String, code: i32, details: Option<Details>,
    }
    Details { name: String, group: String, kind: String, uid: String, causes: Vec<Cause>, retry_after_seconds: i32, }
    Cause { reason: String, message: String, field: String, }
}

impl From<ResultStatus> for Status {
    fn from(result: ResultStatus) -> Self {
        let cause = |Cause { reason, message, field }| status::Cause { reason, message, field };
        let details =
            result.details.map(|Details { name, group, kind, uid, causes, retry_after_seconds }| {
                let causes = causes.into_iter().map(cause).collect();
                let retry_after_seconds = retry_after_seconds.try_into().unwrap_or(0);
                Box::new(status::Details { name, group, kind, uid, causes, retry_after_seconds })
            });
        Self { details, ..Self::failure(result.code.try_into().unwrap_or(0), result.reason, result.message) }
    }
}

impl From<UserInfo> for crate::User {
    fn from(UserInfo { username, uid, groups, extra }: UserInfo) -> Self {
        Self { name: username, uid, groups, extra, controller: None }
    }
}
