//! Reviews, which are answered on create but never stored: TokenReview, SubjectAccessReview and others.

use crate::definitions::builtin::Builtin;
use crate::definitions::checks::Errors;
use api::field::FieldError;
use api::json::{Value, get, has, items, text};
use api::resource::{Resource, Strategy};

pub const SELF_SUBJECT_REVIEW: Builtin =
    Builtin::new("authentication.k8s.io", "v1", "SelfSubjectReview", "selfsubjectreviews", "")
        .verbs(&["create"]);

pub const TOKEN_REVIEW: Builtin =
    Builtin::new("authentication.k8s.io", "v1", "TokenReview", "tokenreviews", "").verbs(&["create"]);

pub const LOCAL_SUBJECT_ACCESS_REVIEW: Builtin =
    Builtin::new("authorization.k8s.io", "v1", "LocalSubjectAccessReview", "localsubjectaccessreviews", "")
        .namespaced()
        .verbs(&["create"])
        .strategy(&REVIEW);

pub const SELF_SUBJECT_ACCESS_REVIEW: Builtin =
    Builtin::new("authorization.k8s.io", "v1", "SelfSubjectAccessReview", "selfsubjectaccessreviews", "")
        .verbs(&["create"])
        .strategy(&SELF_REVIEW);

pub const SELF_SUBJECT_RULES_REVIEW: Builtin =
    Builtin::new("authorization.k8s.io", "v1", "SelfSubjectRulesReview", "selfsubjectrulesreviews", "")
        .verbs(&["create"]);

pub const SUBJECT_ACCESS_REVIEW: Builtin =
    Builtin::new("authorization.k8s.io", "v1", "SubjectAccessReview", "subjectaccessreviews", "")
        .verbs(&["create"])
        .strategy(&REVIEW);

struct AccessReview {
    /// Subject in the review itself. Reviews without one apply to the requesting user.
    requires_subject: bool,
}

const REVIEW: AccessReview = AccessReview { requires_subject: true };
const SELF_REVIEW: AccessReview = AccessReview { requires_subject: false };

impl Strategy for AccessReview {
    fn validate(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        let spec = get(object, "spec");
        match (has(spec, "resourceAttributes"), has(spec, "nonResourceAttributes")) {
            (true, true) => {
                let value = get(spec, "nonResourceAttributes").clone();
                let detail = "cannot be specified in combination with resourceAttributes";
                errors.invalid("spec.nonResourceAttributes", value, detail);
            }
            (false, false) => {
                let detail = "exactly one of nonResourceAttributes or resourceAttributes must be specified";
                errors.invalid("spec.resourceAttributes", Value::Null, detail);
            }
            _ => {}
        }
        let has_no_subject = text(spec, "user").is_empty() && items(spec, "groups").is_empty();
        if self.requires_subject && has_no_subject {
            let detail = "at least one of user or group must be specified";
            errors.invalid("spec.user", "", detail);
        }
        errors.0
    }
}
