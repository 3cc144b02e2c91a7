//! AdmissionReview: encodes requests to webhooks and decodes their responses. No IO.

use api::json::Value;
use api::reviews::{self, AdmissionResponse, AdmissionReview};

use bytes::Bytes;
use serde::Serialize;

use super::super::matching::Gvr;
use crate::admission::attributes::Kind;
use api::user::User;

const GROUP: &str = "admission.k8s.io";
/// The only type of patches.
pub(super) const JSON_PATCH: &str = "JSONPatch";

/// Contents of the review except its UID.
pub(super) struct ReviewRequest<'a> {
    /// Kind and resource in the version that the webhook gets.
    pub kind: Kind<'a>,
    pub resource: Gvr<'a>,
    /// Kind and resource of the original request.
    pub request_kind: Kind<'a>,
    pub request_resource: Gvr<'a>,
    pub subresource: &'a str,
    pub name: &'a str,
    pub namespace: &'a str,
    pub operation: &'static str,
    pub user: &'a User,
    pub object: Option<&'a Value>,
    pub old: Option<&'a Value>,
    pub dry_run: bool,
    pub options: &'a Value,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Request<'a> {
    uid: &'a str,
    kind: GroupVersionKind<'a>,
    resource: GroupVersionResource<'a>,
    #[serde(skip_serializing_if = "str::is_empty")]
    sub_resource: &'a str,
    request_kind: GroupVersionKind<'a>,
    request_resource: GroupVersionResource<'a>,
    #[serde(skip_serializing_if = "str::is_empty")]
    request_sub_resource: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    namespace: &'a str,
    operation: &'a str,
    user_info: &'a User,
    object: Option<&'a Value>,
    old_object: Option<&'a Value>,
    dry_run: bool,
    options: &'a Value,
}

#[derive(Serialize)]
struct GroupVersionKind<'a> {
    group: &'a str,
    version: &'a str,
    kind: &'a str,
}

#[derive(Serialize)]
struct GroupVersionResource<'a> {
    group: &'a str,
    version: &'a str,
    resource: &'a str,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Review<'a> {
    kind: &'static str,
    api_version: String,
    request: Request<'a>,
}

impl<'a> From<Kind<'a>> for GroupVersionKind<'a> {
    fn from(kind: Kind<'a>) -> Self {
        Self { group: kind.group, version: kind.version, kind: kind.kind }
    }
}

impl<'a> From<Gvr<'a>> for GroupVersionResource<'a> {
    fn from(same: Gvr<'a>) -> Self {
        Self { group: same.group, version: same.version, resource: same.resource }
    }
}

impl ReviewRequest<'_> {
    /// Encodes the review in a version of `admission.k8s.io`.
    pub(super) fn body(&self, uid: &str, version: &str) -> Result<Bytes, serde_json::Error> {
        let review = Review {
            kind: "AdmissionReview",
            api_version: format!("{GROUP}/{version}"),
            request: Request {
                uid,
                kind: self.kind.into(),
                resource: self.resource.into(),
                sub_resource: self.subresource,
                request_kind: self.request_kind.into(),
                request_resource: self.request_resource.into(),
                request_sub_resource: self.subresource,
                name: self.name,
                namespace: self.namespace,
                operation: self.operation,
                user_info: self.user,
                object: self.object,
                old_object: self.old,
                dry_run: self.dry_run,
                options: self.options,
            },
        };
        serde_json::to_vec(&review).map(Bytes::from)
    }
}

/// Reason why a response is invalid.
#[derive(Debug, PartialEq)]
pub(super) enum ReviewError {
    /// It cannot be decoded.
    Unreadable(String),
    /// It is a review, but does not match the request.
    Invalid(String),
}

/// Decodes the response to the review `uid`, in a version of `admission.k8s.io`.
pub(super) fn response(
    body: &[u8],
    uid: &str,
    version: &str,
    mutating: bool,
) -> Result<AdmissionResponse, ReviewError> {
    let invalid = |why: String| Err(ReviewError::Invalid(why));
    let review: AdmissionReview = reviews::decode(body, &format!("{GROUP}/{version}"), "AdmissionReview")
        .map_err(|error| ReviewError::Unreadable(error.to_string()))?;
    let given = review.gvk();
    let Some(response) = review.response else {
        return invalid("webhook response was absent".to_owned());
    };
    // v1beta1 has no further checks.
    if version != "v1" {
        return Ok(AdmissionResponse { patch_type: Some(JSON_PATCH.to_owned()), ..response });
    }
    if response.uid != uid {
        return invalid(format!("expected response.uid={uid:?}, got {:?}", response.uid));
    }
    let expected = format!("{GROUP}/v1, Kind=AdmissionReview");
    if given != expected {
        return invalid(format!("expected webhook response of {expected}, got {given}"));
    }
    check_patch(response.patch.0.is_empty(), response.patch_type.as_deref(), mutating)
        .map_err(ReviewError::Invalid)?;
    Ok(response)
}

/// A patch must have a type, and only mutating webhooks may return one.
fn check_patch(no_patch: bool, kind: Option<&str>, mutating: bool) -> Result<(), String> {
    let why = match (mutating, no_patch, kind) {
        (true, false, None) => "webhook returned response.patch but not response.patchType".to_owned(),
        (true, true, Some(_)) => "webhook returned response.patchType but not response.patch".to_owned(),
        (true, _, Some("")) => "webhook returned invalid response.patchType of \"\"".to_owned(),
        (false, false, _) => "validating webhook may not return response.patch".to_owned(),
        (false, true, Some(_)) => "validating webhook may not return response.patchType".to_owned(),
        _ => return Ok(()),
    };
    Err(why)
}

#[cfg(test)]
mod tests {
    use api::json::json;

    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;

    use super::*;

    #[test]
    fn admission_responses_are_parsed_like_kubernetes() {
        let review = |response: Value| json!({"kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1", "response": response});
        let patch = STANDARD.encode("[]");
        let table = [
            (json!({}), "webhook response was absent"),
            (review(json!({"uid": "2", "allowed": true})), "expected response.uid=\"1\", got \"2\""),
            (
                json!({"response": {"uid": "1"}}),
                "expected webhook response of admission.k8s.io/v1, Kind=AdmissionReview, got /, Kind=",
            ),
            (
                review(json!({"uid": "1", "allowed": true, "patch": patch})),
                "webhook returned response.patch but not response.patchType",
            ),
            (
                review(json!({"uid": "1", "allowed": true, "patchType": "JSONPatch"})),
                "webhook returned response.patchType but not response.patch",
            ),
        ];
        for (answer, expected) in table {
            let found = response(answer.to_string().as_bytes(), "1", "v1", true).unwrap_err();
            assert_eq!(found, ReviewError::Invalid(expected.to_owned()), "{answer}");
        }
        // As kube-rs writes it.
        let with_patch = review(
            json!({"uid": "1", "allowed": true, "status": {}, "patch": [91, 93], "patchType": "JSONPatch"}),
        );
        let found = response(with_patch.to_string().as_bytes(), "1", "v1", true).unwrap();
        assert_eq!((found.allowed, found.patch.0), (true, b"[]".to_vec()));
        let refused = response(with_patch.to_string().as_bytes(), "1", "v1", false).unwrap_err();
        assert_eq!(
            refused,
            ReviewError::Invalid("validating webhook may not return response.patch".to_owned())
        );
    }

    #[test]
    fn admission_review_has_all_fields_of_kubernetes() {
        let kind = Kind { group: "", version: "v1", kind: "Eviction" };
        let resource = Gvr { group: "", version: "v1", resource: "pods" };
        let question = ReviewRequest {
            kind,
            resource,
            request_kind: kind,
            request_resource: resource,
            subresource: "eviction",
            name: "a",
            namespace: "b",
            operation: "CREATE",
            user: &User::new("u", &["g"]),
            object: Some(&json!({"x": 1})),
            old: None,
            dry_run: false,
            options: &json!({"kind": "CreateOptions", "apiVersion": "meta.k8s.io/v1"}),
        };
        let body: Value = serde_json::from_slice(&question.body("7", "v1").unwrap()).unwrap();
        let kind = json!({"group": "", "version": "v1", "kind": "Eviction"});
        let resource = json!({"group": "", "version": "v1", "resource": "pods"});
        assert_eq!(
            body,
            json!({"kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1", "request": {
                "uid": "7", "kind": kind, "resource": resource, "subResource": "eviction",
                "requestKind": kind, "requestResource": resource, "requestSubResource": "eviction",
                "name": "a", "namespace": "b", "operation": "CREATE",
                "userInfo": {"username": "u", "groups": ["g"]},
                "object": {"x": 1}, "oldObject": null, "dryRun": false,
                "options": {"kind": "CreateOptions", "apiVersion": "meta.k8s.io/v1"},
            }})
        );
    }
}
