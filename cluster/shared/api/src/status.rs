//! `Status`: the response to failed requests and deletes that all Kubernetes clients understand.
//!
//! Messages and details match Kubernetes' `apierrors` exactly, because clients and users search for them.

use std::borrow::Cow;
use std::collections::HashSet;

use crate::field::{self, FieldError, FieldErrorKind};
use crate::json::{Map, Value, brief, json};

/// Cause with which a server refuses a revision that it has not reached.
pub const REVISION_TOO_LARGE: &str = "ResourceVersionTooLarge";

/// An item of `details.causes`.
#[derive(Clone, Debug, PartialEq, Default)]
pub struct Cause {
    /// Machine-readable: `FieldValueInvalid`, `FieldManagerConflict`, `DisruptionBudget`, ...
    pub reason: String,
    pub message: String,
    /// Path of the field; empty if the cause does not concern a field.
    pub field: String,
}

/// `status.details`.
#[derive(Clone, Debug, PartialEq, Default)]
pub struct Details {
    pub name: String,
    pub group: String,
    /// The plural resource for most errors, the kind for `Invalid`.
    pub kind: String,
    pub uid: String,
    pub causes: Vec<Cause>,
    pub retry_after_seconds: u32,
}

/// A `v1` Status object. As an error it is the whole response.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("{message}")]
pub struct Status {
    /// The HTTP code.
    pub code: u16,
    /// `NotFound`, `Invalid`, ...; empty for codes without a reason.
    pub reason: Cow<'static, str>,
    pub message: String,
    pub details: Option<Box<Details>>,
    /// `metadata.continue`: token to continue a list whose revision has expired.
    pub continue_token: String,
    /// True for `status: Success` (the response to a delete).
    pub success: bool,
}

/// Formats `pods` or `deployments.apps`.
pub fn qualified(name: &str, group: &str) -> String {
    match group {
        "" => name.to_owned(),
        group => format!("{name}.{group}"),
    }
}

/// Maximum total size of the causes of an invalid object, in bytes, without their field paths.
const MOST_CAUSES: usize = 100 << 10;

/// Converts errors to causes; the last one gives the number of omitted errors.
fn causes_of(errors: Vec<FieldError>) -> (Vec<Cause>, Option<Cause>) {
    let mut all = Vec::new();
    field::extend(&mut all, errors);
    let mut omitted = field::count(&all);
    all.retain(|error| error.kind != FieldErrorKind::Omitted);
    let mut left = MOST_CAUSES;
    let mut causes = Vec::with_capacity(all.len());
    for error in all {
        if left == 0 {
            break;
        }
        let mut message = error.body();
        if message.len() > left {
            message.truncate(message.floor_char_boundary(left));
            message.push_str("...");
        }
        left = left.saturating_sub(message.len());
        let field = brief(&error.path).into_owned();
        causes.push(Cause { reason: error.kind.reason().to_owned(), message, field });
        omitted -= 1;
    }
    let last = Cause { message: format!("and at least {omitted} more"), ..Cause::default() };
    (causes, (omitted > 0).then_some(last))
}

impl Status {
    /// Returns a failure without details.
    pub fn failure(code: u16, reason: impl Into<Cow<'static, str>>, message: impl Into<String>) -> Self {
        let message = message.into();
        let reason = reason.into();
        Self { code, reason, message, details: None, continue_token: String::new(), success: false }
    }

    fn about(mut self, group: &str, kind: &str, name: &str) -> Self {
        let details = Details {
            group: group.to_owned(),
            kind: kind.to_owned(),
            name: name.to_owned(),
            ..Details::default()
        };
        self.details = Some(Box::new(details));
        self
    }

    /// Adds a cause, and the details if there are none.
    pub fn with_cause(mut self, cause: Cause) -> Self {
        self.details.get_or_insert_default().causes.push(cause);
        self
    }

    pub fn has_cause(&self, reason: &str) -> bool {
        self.details.iter().flat_map(|details| &details.causes).any(|cause| cause.reason == reason)
    }

    /// Returns whether the server does not serve a path. It names the object or the namespace if one of those is missing.
    pub fn is_unknown_path(&self) -> bool {
        self.code == 404 && self.details.as_ref().is_none_or(|details| details.name.is_empty())
    }

    /// Sets `details.retryAfterSeconds`, which the server also sends as `Retry-After`.
    pub fn with_retry_after(mut self, seconds: u32) -> Self {
        self.details.get_or_insert_default().retry_after_seconds = seconds;
        self
    }

    /// Sets `metadata.continue`.
    pub fn with_continue(mut self, token: impl Into<String>) -> Self {
        self.continue_token = token.into();
        self
    }

    /// The `Success` response to a completed delete; `kind` is the plural resource.
    pub fn success(group: &str, kind: &str, name: &str, uid: &str) -> Self {
        let mut status = Self::failure(200, "", "").about(group, kind, name);
        status.success = true;
        status.details.get_or_insert_default().uid = uid.to_owned();
        status
    }

    /// `pods "x" not found`.
    pub fn not_found(group: &str, plural: &str, name: &str) -> Self {
        let message = format!("{} {name:?} not found", qualified(plural, group));
        Self::failure(404, "NotFound", message).about(group, plural, name)
    }

    /// 404 for a path that is not served.
    pub fn no_such_path() -> Self {
        Self::failure(404, "NotFound", "the server could not find the requested resource").about("", "", "")
    }

    /// `pods "x" already exists`.
    pub fn already_exists(group: &str, plural: &str, name: &str) -> Self {
        let message = format!("{} {name:?} already exists", qualified(plural, group));
        Self::failure(409, "AlreadyExists", message).about(group, plural, name)
    }

    /// A generated name exists already: the client should retry.
    pub fn generate_name_conflict(group: &str, plural: &str, name: &str) -> Self {
        let message = format!(
            "{} {name:?} already exists, the server was not able to generate a unique name for the object",
            qualified(plural, group)
        );
        Self::failure(409, "AlreadyExists", message).about(group, plural, name).with_retry_after(1)
    }

    /// `Operation cannot be fulfilled on pods "x": why`.
    pub fn conflict(group: &str, plural: &str, name: &str, why: impl AsRef<str>) -> Self {
        let message = format!(
            "Operation cannot be fulfilled on {} {name:?}: {}",
            qualified(plural, group),
            why.as_ref()
        );
        Self::failure(409, "Conflict", message).about(group, plural, name)
    }

    /// The conflict of an update based on an old version of the object.
    pub fn modified(group: &str, plural: &str, name: &str) -> Self {
        Self::conflict(
            group,
            plural,
            name,
            "the object has been modified; please apply your changes to the latest version and try again",
        )
    }

    /// The conflict of a server-side apply: one cause per field owned by another manager.
    pub fn apply_conflict(causes: Vec<Cause>, message: impl Into<String>) -> Self {
        let mut status = Self::failure(409, "Conflict", message);
        status.details.get_or_insert_default().causes = causes;
        status
    }

    /// `Deployment.apps "x" is invalid: spec.replicas: Invalid value: ...`. `kind` is the kind, not the plural
    /// resource.
    ///
    /// The response stays below 1 MB for any number and size of errors: if errors are omitted, it ends with `and at
    /// least N more`.
    pub fn invalid(group: &str, kind: &str, name: &str, errors: Vec<FieldError>) -> Self {
        let (causes, omitted) = causes_of(errors);
        let text = |cause: &Cause| match cause.field.as_str() {
            "" => cause.message.clone(),
            field => format!("{field}: {}", cause.message),
        };
        let mut seen = HashSet::new();
        let texts = causes.iter().map(text).chain(omitted.as_ref().map(text));
        let texts: Vec<String> = texts.filter(|text| seen.insert(text.clone())).collect();
        let subject = format!("{} {name:?} is invalid", qualified(kind, group));
        let message = match texts.as_slice() {
            [] => subject,
            [one] => format!("{subject}: {one}"),
            many => format!("{subject}: [{}]", many.join(", ")),
        };
        let mut status = Self::failure(422, "Invalid", message).about(group, kind, name);
        status.details.get_or_insert_default().causes = causes.into_iter().chain(omitted).collect();
        status
    }

    /// 400 with the given message.
    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::failure(400, "BadRequest", message)
    }

    /// `pods "x" is forbidden: why`; without a name `pods is forbidden: why`.
    pub fn forbidden(group: &str, plural: &str, name: &str, why: impl AsRef<str>) -> Self {
        let subject = qualified(plural, group);
        let why = why.as_ref();
        let message = match (plural, name) {
            ("", _) => format!("forbidden: {why}"),
            (_, "") => format!("{subject} is forbidden: {why}"),
            _ => format!("{subject} {name:?} is forbidden: {why}"),
        };
        Self::failure(403, "Forbidden", message).about(group, plural, name)
    }

    /// 401 `Unauthorized`.
    pub fn unauthorized() -> Self {
        Self::failure(401, "Unauthorized", "Unauthorized")
    }

    /// 405 for a verb that the resource does not support.
    pub fn method_not_allowed(group: &str, plural: &str, verb: &str) -> Self {
        let message = match verb {
            "" => "the server does not allow this method on the requested resource".to_owned(),
            verb => format!("{verb} is not supported on resources of kind {:?}", qualified(plural, group)),
        };
        Self::failure(405, "MethodNotAllowed", message).about(group, plural, "")
    }

    /// 406: none of the client's accepted media types is available.
    pub fn not_acceptable(accepted: &[&str]) -> Self {
        let message = format!("only the following media types are accepted: {}", accepted.join(", "));
        Self::failure(406, "NotAcceptable", message)
    }

    /// 415: the body's media type is not supported.
    pub fn unsupported_media_type(accepted: &[&str]) -> Self {
        let message = format!(
            "the body of the request was in an unknown format - accepted media types include: {}",
            accepted.join(", ")
        );
        Self::failure(415, "UnsupportedMediaType", message)
    }

    /// 410 `Expired`: the requested revision is older than the history.
    pub fn expired(message: impl Into<String>) -> Self {
        Self::failure(410, "Expired", message)
    }

    /// 410 `Gone`.
    pub fn gone(message: impl Into<String>) -> Self {
        Self::failure(410, "Gone", message)
    }

    /// 504: the request timed out.
    pub fn timeout(message: impl AsRef<str>) -> Self {
        let message =
            format!("Timeout: request did not complete within the allotted timeout - {}", message.as_ref());
        Self::failure(504, "Timeout", message)
    }

    /// The requested revision is newer than this replica's.
    pub fn too_large_resource_version(wanted: u64, current: u64) -> Self {
        let message = format!("Timeout: Too large resource version: {wanted}, current: {current}");
        Self::failure(504, "Timeout", message)
            .with_cause(Cause {
                reason: REVISION_TOO_LARGE.into(),
                message: "Too large resource version".into(),
                field: String::new(),
            })
            .with_retry_after(1)
    }

    /// 429.
    pub fn too_many_requests(message: impl Into<String>, retry_after: u32) -> Self {
        Self::failure(429, "TooManyRequests", message).with_retry_after(retry_after)
    }

    /// 413: the body is longer than `limit` bytes.
    pub fn request_entity_too_large(message: impl AsRef<str>) -> Self {
        let message = format!("Request entity too large: {}", message.as_ref());
        Self::failure(413, "RequestEntityTooLarge", message)
    }

    /// 500 with the error's text.
    pub fn internal(message: impl AsRef<str>) -> Self {
        let text = message.as_ref();
        let mut status = Self::failure(500, "InternalError", format!("Internal error occurred: {text}"));
        status.details.get_or_insert_default().causes =
            vec![Cause { message: text.to_owned(), ..Cause::default() }];
        status
    }

    /// 503.
    pub fn service_unavailable(message: impl Into<String>) -> Self {
        Self::failure(503, "ServiceUnavailable", message)
    }

    /// 507: the store has reached its size limit.
    pub fn storage_full(message: impl Into<String>) -> Self {
        Self::failure(507, "StorageFull", message)
    }

    /// Reads a failure from another server's Status object. Missing texts are empty, a missing code is 0.
    pub fn from_json(status: &Value) -> Self {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let code = status["code"].as_u64().and_then(|code| u16::try_from(code).ok()).unwrap_or(0);
        let mut read = Self::failure(code, text(&status["reason"]), text(&status["message"]));
        let details = &status["details"];
        if details.is_object() {
            let causes = details["causes"].as_array().into_iter().flatten().map(|cause| Cause {
                reason: text(&cause["reason"]),
                message: text(&cause["message"]),
                field: text(&cause["field"]),
            });
            let retry = details["retryAfterSeconds"].as_u64().and_then(|s| u32::try_from(s).ok());
            read.details = Some(Box::new(Details {
                name: text(&details["name"]),
                group: text(&details["group"]),
                kind: text(&details["kind"]),
                uid: text(&details["uid"]),
                causes: causes.collect(),
                retry_after_seconds: retry.unwrap_or(0),
            }));
        }
        read
    }

    /// Returns the JSON object for the response body.
    pub fn to_json(&self) -> Value {
        let mut object = Map::new();
        object.insert("kind".into(), "Status".into());
        object.insert("apiVersion".into(), "v1".into());
        let metadata = match self.continue_token.as_str() {
            "" => json!({}),
            token => json!({"continue": token}),
        };
        object.insert("metadata".into(), metadata);
        let word = if self.success { "Success" } else { "Failure" };
        object.insert("status".into(), word.into());
        if !self.message.is_empty() {
            object.insert("message".into(), self.message.clone().into());
        }
        if !self.reason.is_empty() {
            object.insert("reason".into(), self.reason.as_ref().into());
        }
        if let Some(details) = &self.details {
            object.insert("details".into(), details.to_json());
        }
        if !self.success {
            object.insert("code".into(), self.code.into());
        }
        Value::Object(object)
    }
}

impl Details {
    fn to_json(&self) -> Value {
        let mut object = Map::new();
        let texts = [("name", &self.name), ("group", &self.group), ("kind", &self.kind), ("uid", &self.uid)];
        for (key, text) in texts {
            if !text.is_empty() {
                object.insert(key.into(), text.clone().into());
            }
        }
        if !self.causes.is_empty() {
            let causes = self.causes.iter().map(Cause::to_json);
            object.insert("causes".into(), causes.collect());
        }
        if self.retry_after_seconds > 0 {
            object.insert("retryAfterSeconds".into(), self.retry_after_seconds.into());
        }
        Value::Object(object)
    }
}

impl Cause {
    fn to_json(&self) -> Value {
        let mut object = Map::new();
        let texts = [("reason", &self.reason), ("message", &self.message), ("field", &self.field)];
        for (key, text) in texts {
            if !text.is_empty() {
                object.insert(key.into(), text.clone().into());
            }
        }
        Value::Object(object)
    }
}
