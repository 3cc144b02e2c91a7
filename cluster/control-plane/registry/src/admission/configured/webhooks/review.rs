//! AdmissionReview: encodes requests to webhooks and decodes their responses. No IO.

use api::formats::byte_string;
use api::json::Value;
use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::super::matching::Gvr;
use crate::admission::attributes::Kind;
use api::user::User;

const GROUP: &str = "admission.k8s.io";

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

/// Decision of a webhook.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Decision {
    pub allowed: bool,
    /// A Status object, or null.
    pub result: Value,
    /// A JSON patch; empty for none.
    pub patch: Vec<u8>,
    pub annotations: BTreeMap<String, String>,
    pub warnings: Vec<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Answered {
    kind: Option<String>,
    api_version: Option<String>,
    response: Option<Response>,
}

/// As in Go, `null` is the zero value of every field.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Response {
    uid: Option<String>,
    allowed: Option<bool>,
    #[serde(default)]
    status: Value,
    patch: Option<String>,
    patch_type: Option<String>,
    audit_annotations: Option<BTreeMap<String, Option<String>>>,
    warnings: Option<Vec<Option<String>>>,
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
pub(super) fn decision(
    answer: &[u8],
    uid: &str,
    version: &str,
    mutating: bool,
) -> Result<Decision, ReviewError> {
    let invalid = |why: String| Err(ReviewError::Invalid(why));
    let answered: Answered =
        serde_json::from_slice(answer).map_err(|e| ReviewError::Unreadable(e.to_string()))?;
    let Some(response) = answered.response else {
        return invalid("webhook response was absent".to_owned());
    };
    let patch = byte_string::decode(response.patch.as_deref().unwrap_or_default());
    let patch = patch.map_err(|e| ReviewError::Unreadable(format!("response.patch: {e}")))?;
    if version == "v1" {
        let given_uid = response.uid.as_deref().unwrap_or_default();
        if given_uid != uid {
            return invalid(format!("expected response.uid={uid:?}, got {given_uid:?}"));
        }
        let expected = format!("{GROUP}/v1, Kind=AdmissionReview");
        let api_version = answered.api_version.unwrap_or_default();
        let kind = answered.kind.unwrap_or_default();
        let given = match api_version.split_once('/') {
            Some(_) => format!("{api_version}, Kind={kind}"),
            None => format!("/{api_version}, Kind={kind}"),
        };
        if given != expected {
            return invalid(format!("expected webhook response of {expected}, got {given}"));
        }
        check_patch(patch.is_empty(), response.patch_type.as_deref(), mutating)
            .map_err(ReviewError::Invalid)?;
    }
    let annotations = response.audit_annotations.into_iter().flatten();
    Ok(Decision {
        allowed: response.allowed == Some(true),
        result: response.status,
        patch: if mutating { patch } else { Vec::new() },
        annotations: annotations.map(|(name, value)| (name, value.unwrap_or_default())).collect(),
        warnings: response.warnings.into_iter().flatten().flatten().collect(),
    })
}

/// A patch must have a type, and only mutating webhooks may return one.
fn check_patch(no_patch: bool, kind: Option<&str>, mutating: bool) -> Result<(), String> {
    let why = match (mutating, no_patch, kind) {
        (true, false, None) => "webhook returned response.patch but not response.patchType".to_owned(),
        (true, true, Some(_)) => "webhook returned response.patchType but not response.patch".to_owned(),
        (true, _, Some("")) => "webhook returned invalid response.patchType of \"\"".to_owned(),
        (true, false, Some(other)) if other != "JSONPatch" => format!("unsupported patch type {other:?}"),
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
            (
                review(json!({"uid": "1", "allowed": true, "patch": patch, "patchType": "Merge"})),
                "unsupported patch type \"Merge\"",
            ),
        ];
        for (answer, expected) in table {
            let found = decision(answer.to_string().as_bytes(), "1", "v1", true);
            assert_eq!(found, Err(ReviewError::Invalid(expected.to_owned())), "{answer}");
        }
        let with_patch =
            review(json!({"uid": "1", "allowed": true, "patch": patch, "patchType": "JSONPatch"}));
        let found = decision(with_patch.to_string().as_bytes(), "1", "v1", true).unwrap();
        assert_eq!((found.allowed, found.patch), (true, b"[]".to_vec()));
        let refused = decision(with_patch.to_string().as_bytes(), "1", "v1", false);
        let expected = "validating webhook may not return response.patch".to_owned();
        assert_eq!(refused, Err(ReviewError::Invalid(expected)));
        for unreadable in
            ["", "<html>", "[]", r#"{"response": {"allowed": "yes"}}"#, r#"{"response": {"patch": "?"}}"#]
        {
            let found = decision(unreadable.as_bytes(), "1", "v1", true);
            assert!(matches!(found, Err(ReviewError::Unreadable(_))), "{unreadable}");
        }
        // A denial is not an error: `failurePolicy: Ignore` would admit the request.
        let nulls =
            review(json!({"uid": "1", "allowed": null, "warnings": [null], "auditAnnotations": {"a": null}}));
        let denied =
            Decision { annotations: [("a".to_owned(), String::new())].into(), ..Decision::default() };
        assert_eq!(decision(nulls.to_string().as_bytes(), "1", "v1", true), Ok(denied));
        // v1beta1 has less strict checks.
        let beta = json!({"response": {"allowed": true, "patch": patch}}).to_string();
        assert!(decision(beta.as_bytes(), "1", "v1beta1", true).unwrap().allowed);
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
