//! Access reviews: the authorizers' decision about hypothetical requests.

use api::json::{Value, json};
use api::selector::{FieldSelector, LabelSelector};
use api::{FieldError, Status};
use registry::authorization::{Attributes, Authorizer, Target, Verdict};

use crate::authz::Authorizers;
use crate::verbs::Call;
use api::User;

const GROUP: &str = "authorization.k8s.io";

pub(super) fn text<'v>(value: &'v Value, name: &str) -> &'v str {
    value[name].as_str().unwrap_or_default()
}

pub(super) fn strings(value: &Value) -> Vec<String> {
    value.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Evaluates a SubjectAccessReview or LocalSubjectAccessReview.
pub(super) async fn subject_access_review(
    call: &Call,
    authorizers: &Authorizers,
    review: &Value,
) -> Result<Value, Status> {
    let local =
        (call.resource.kind == "LocalSubjectAccessReview").then_some(call.request.info.namespace.as_str());
    reject_invalid(call, validate(review, true, local))?;
    let spec = &review["spec"];
    let mut user = User {
        name: text(spec, "user").to_owned(),
        uid: text(spec, "uid").to_owned(),
        groups: strings(&spec["groups"]),
        ..User::default()
    };
    for (key, values) in spec["extra"].as_object().into_iter().flatten() {
        user.extra.insert(key.clone(), strings(values));
    }
    decide(authorizers, &user, spec).await
}

/// Evaluates a SelfSubjectAccessReview.
pub(super) async fn self_subject_access_review(
    call: &Call,
    authorizers: &Authorizers,
    review: &Value,
) -> Result<Value, Status> {
    reject_invalid(call, validate(review, false, None))?;
    decide(authorizers, &call.user, &review["spec"]).await
}

fn reject_invalid(call: &Call, errors: Vec<FieldError>) -> Result<(), Status> {
    match errors.is_empty() {
        true => Ok(()),
        false => Err(Status::invalid(GROUP, &call.resource.kind, "", errors)),
    }
}

/// `local`: namespace of a LocalSubjectAccessReview.
fn validate(review: &Value, has_subject: bool, local: Option<&str>) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let mut invalid = |path: &str, value: &Value, why: &str| {
        errors.push(FieldError::invalid(path, value.clone(), why));
    };
    let spec = &review["spec"];
    let resource = &spec["resourceAttributes"];
    let url = &spec["nonResourceAttributes"];
    match (resource.is_null(), url.is_null()) {
        (false, false) => invalid(
            "spec.nonResourceAttributes",
            url,
            "cannot be specified in combination with resourceAttributes",
        ),
        (true, true) => invalid(
            "spec.resourceAttributes",
            &Value::Null,
            "exactly one of nonResourceAttributes or resourceAttributes must be specified",
        ),
        _ => {}
    }
    if has_subject && text(spec, "user").is_empty() && strings(&spec["groups"]).is_empty() {
        invalid("spec.user", &"".into(), "at least one of user or group must be specified");
    }
    let metadata = review["metadata"].as_object();
    let names = |name: &str| name != "managedFields" && (local.is_none() || name != "namespace");
    let empty = |value: &Value| match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        _ => false,
    };
    if metadata.is_some_and(|m| m.iter().any(|(name, value)| names(name) && !empty(value))) {
        let why = if local.is_some() { "must be empty except for namespace" } else { "must be empty" };
        invalid("metadata", &review["metadata"], why);
    }
    if let Some(namespace) = local {
        if !resource.is_null() && text(resource, "namespace") != namespace {
            let namespace_value = text(resource, "namespace").into();
            invalid("spec.resourceAttributes.namespace", &namespace_value, "must match metadata.namespace");
        }
        if !url.is_null() {
            invalid("spec.nonResourceAttributes", url, "disallowed on this kind of request");
        }
    }
    for name in ["fieldSelector", "labelSelector"] {
        check_selector(&resource[name], &format!("spec.resourceAttributes.{name}"), &mut errors);
    }
    errors
}

fn check_selector(selector: &Value, path: &str, errors: &mut Vec<FieldError>) {
    if selector.is_null() {
        return;
    }
    let requirements = selector["requirements"].as_array().map_or(&[][..], Vec::as_slice);
    match (text(selector, "rawSelector"), requirements) {
        ("", []) => {
            let why = format!("when {path} is specified, requirements or rawSelector is required");
            errors.push(FieldError::required(format!("{path}.requirements"), why));
        }
        ("", _) | (_, []) => {}
        (raw, _) => {
            let why = "may not specified at the same time as requirements";
            errors.push(FieldError::invalid(format!("{path}.rawSelector"), raw, why));
        }
    }
    for (i, requirement) in requirements.iter().enumerate() {
        let path = format!("{path}.requirements[{i}]");
        if text(requirement, "key").is_empty() {
            errors.push(FieldError::required(format!("{path}.key"), "must be specified"));
        }
        let has_values = !strings(&requirement["values"]).is_empty();
        match text(requirement, "operator") {
            "In" | "NotIn" if !has_values => errors.push(FieldError::required(
                format!("{path}.values"),
                "must be specified when `operator` is 'In' or 'NotIn'",
            )),
            "Exists" | "DoesNotExist" if has_values => errors.push(FieldError::forbidden(
                format!("{path}.values"),
                "may not be specified when `operator` is 'Exists' or 'DoesNotExist'",
            )),
            _ => {}
        }
    }
}

/// Selector of a review in the form of a list's query, and whether parts of it were ignored. Without these it selects
/// more objects, so a permission is also valid for the requested selector.
#[derive(Debug, Default, PartialEq, Eq)]
struct Selector {
    raw: String,
    ignored: bool,
}

impl Selector {
    fn parse_error(&self, name: &str) -> Option<String> {
        let how = if self.raw.is_empty() { "ignored" } else { "partially ignored" };
        self.ignored.then(|| format!("spec.resourceAttributes.{name} {how} due to parse error"))
    }
}

fn field_selector(selector: &Value) -> Selector {
    if let raw @ [_, ..] = text(selector, "rawSelector").as_bytes() {
        let raw = String::from_utf8_lossy(raw).into_owned();
        return match FieldSelector::parse(&raw) {
            Ok(_) => Selector { raw, ignored: false },
            Err(_) => Selector { raw: String::new(), ignored: true },
        };
    }
    let escape = |v: &str| v.replace('\\', "\\\\").replace(',', "\\,").replace('=', "\\=");
    from_requirements(selector, |key, operator, values| match (operator, values) {
        ("In", [value]) => Some(format!("{key}={}", escape(value))),
        ("NotIn", [value]) => Some(format!("{key}!={}", escape(value))),
        _ => None,
    })
}

fn label_selector(selector: &Value) -> Selector {
    let raw = text(selector, "rawSelector");
    if !raw.is_empty() {
        return match LabelSelector::parse(raw) {
            Ok(_) => Selector { raw: raw.to_owned(), ignored: false },
            Err(_) => Selector { raw: String::new(), ignored: true },
        };
    }
    from_requirements(selector, |key, operator, values| {
        let written = match operator {
            "In" => format!("{key} in ({})", values.join(",")),
            "NotIn" => format!("{key} notin ({})", values.join(",")),
            "Exists" => key.to_owned(),
            "DoesNotExist" => format!("!{key}"),
            _ => return None,
        };
        LabelSelector::parse(&written).is_ok().then_some(written)
    })
}

fn from_requirements(selector: &Value, write: impl Fn(&str, &str, &[String]) -> Option<String>) -> Selector {
    let requirements = selector["requirements"].as_array();
    let written = requirements.into_iter().flatten().map(|requirement| {
        write(text(requirement, "key"), text(requirement, "operator"), &strings(&requirement["values"]))
    });
    let written: Vec<Option<String>> = written.collect();
    let ignored = written.iter().any(Option::is_none);
    Selector { raw: written.into_iter().flatten().collect::<Vec<_>>().join(","), ignored }
}

async fn decide(authorizers: &Authorizers, user: &User, spec: &Value) -> Result<Value, Status> {
    let resource = &spec["resourceAttributes"];
    let url = &spec["nonResourceAttributes"];
    let fields = field_selector(&resource["fieldSelector"]);
    let labels = label_selector(&resource["labelSelector"]);
    let attributes = match url.is_null() {
        false => Attributes { verb: text(url, "verb"), target: Target::Url(text(url, "path")) },
        true => Attributes {
            verb: text(resource, "verb"),
            target: Target::Resource {
                group: text(resource, "group"),
                version: Some(text(resource, "version")).filter(|v| !v.is_empty()).unwrap_or("*"),
                resource: text(resource, "resource"),
                subresource: text(resource, "subresource"),
                namespace: text(resource, "namespace"),
                name: text(resource, "name"),
                fields: &fields.raw,
                labels: &labels.raw,
            },
        },
    };
    let decision = authorizers.authorize(user, &attributes).await?;
    let mut status = json!({"allowed": decision.is_allowed()});
    if decision.verdict == Verdict::Deny {
        status["denied"] = true.into();
    }
    if !decision.reason.is_empty() {
        status["reason"] = decision.reason.into();
    }
    let error = Some(decision.error).filter(|e| !e.is_empty());
    let parsing = [fields.parse_error("fieldSelector"), labels.parse_error("labelSelector")];
    let errors: Vec<String> = error.into_iter().chain(parsing.into_iter().flatten()).collect();
    if !errors.is_empty() {
        status["evaluationError"] = errors.join("; ").into();
    }
    Ok(status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_selector_requirements_are_ignored() {
        let requirement = |key: &str, operator: &str, values: Value| json!({"key": key, "operator": operator, "values": values});
        let made = |raw: &str, ignored: bool| Selector { raw: raw.to_owned(), ignored };
        let several = json!({"requirements": [
            requirement("a", "In", json!(["x,y"])), requirement("b", "Near", json!(["z"])),
        ]});
        assert_eq!(field_selector(&several), made("a=x\\,y", true));
        assert_eq!(field_selector(&json!({"rawSelector": "a=b,c!=d"})), made("a=b,c!=d", false));
        assert_eq!(field_selector(&json!({"rawSelector": "a~b"})), made("", true));
        assert_eq!(field_selector(&Value::Null), Selector::default());
        let labels = json!({"requirements": [
            requirement("a", "In", json!(["x", "y"])), requirement("b", "DoesNotExist", json!([])),
            requirement("c", "In", json!(["not valid"])),
        ]});
        assert_eq!(label_selector(&labels), made("a in (x,y),!b", true));
        assert_eq!(
            label_selector(&labels).parse_error("labelSelector").unwrap(),
            "spec.resourceAttributes.labelSelector partially ignored due to parse error"
        );
        assert_eq!(label_selector(&json!({"rawSelector": "a in (b"})), made("", true));
    }

    #[test]
    fn access_reviews_are_validated() {
        let pods = json!({"verb": "get", "resource": "pods", "namespace": "x"});
        let selector = json!({"fieldSelector": {"rawSelector": "a=b", "requirements": [{"operator": "In"}]}});
        let table = [
            (json!({"spec": {"user": "u", "resourceAttributes": pods}}), Some("x"), ""),
            (json!({"spec": {"user": "u"}}), None, "spec.resourceAttributes"),
            (json!({"spec": {"resourceAttributes": pods}}), None, "spec.user"),
            (
                json!({"spec": {"user": "u", "resourceAttributes": pods, "nonResourceAttributes": {"path": "/"}}}),
                None,
                "spec.nonResourceAttributes",
            ),
            (
                json!({"spec": {"user": "u", "resourceAttributes": pods}}),
                Some("y"),
                "spec.resourceAttributes.namespace",
            ),
            (
                json!({"spec": {"user": "u", "nonResourceAttributes": {}}}),
                Some("y"),
                "spec.nonResourceAttributes",
            ),
            (
                json!({"metadata": {"name": "n"}, "spec": {"user": "u", "resourceAttributes": pods}}),
                None,
                "metadata",
            ),
            (
                json!({"spec": {"user": "u", "resourceAttributes": selector}}),
                None,
                "spec.resourceAttributes.fieldSelector.rawSelector \
                 spec.resourceAttributes.fieldSelector.requirements[0].key \
                 spec.resourceAttributes.fieldSelector.requirements[0].values",
            ),
        ];
        for (review, local, expected) in table {
            let errors = validate(&review, true, local);
            let paths: Vec<&str> = errors.iter().map(|e| e.path.as_str()).collect();
            assert_eq!(paths.join(" "), expected, "{review}");
        }
    }
}
