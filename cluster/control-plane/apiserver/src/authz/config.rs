//! `AuthorizationConfiguration` (apiserver.config.k8s.io/v1): the chain of authorizers. Validation errors and their
//! field paths have Kubernetes' wording.

use std::collections::{BTreeSet, HashSet};
use std::path::PathBuf;
use std::time::Duration;

use api::FieldError;
use api::cel::{Expression, Type};
use api::formats::names;
use serde::Deserialize;
use serde::de::{Deserializer, Error};

use registry::authorization::Verdict;

const MAX_MATCH_CONDITIONS: usize = 64;
const MAX_TIMEOUT: Duration = Duration::from_secs(30);
const AUTHORIZER_TYPES: [&str; 5] = ["AlwaysAllow", "AlwaysDeny", "Node", "RBAC", "Webhook"];

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Configuration {
    api_version: String,
    kind: String,
    #[serde(default)]
    authorizers: Vec<Authorizer>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct Authorizer {
    r#type: String,
    name: String,
    webhook: Option<Webhook>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct Webhook {
    #[serde(rename = "authorizedTTL")]
    authorized_ttl: GoDuration,
    cache_authorized_requests: bool,
    #[serde(rename = "unauthorizedTTL")]
    unauthorized_ttl: GoDuration,
    cache_unauthorized_requests: bool,
    timeout: GoDuration,
    subject_access_review_version: String,
    match_condition_subject_access_review_version: String,
    failure_policy: String,
    connection_info: ConnectionInfo,
    match_conditions: Vec<MatchCondition>,
}

impl Default for Webhook {
    fn default() -> Self {
        Self {
            authorized_ttl: GoDuration::seconds(300),
            cache_authorized_requests: true,
            unauthorized_ttl: GoDuration::seconds(30),
            cache_unauthorized_requests: true,
            timeout: GoDuration::default(),
            subject_access_review_version: String::new(),
            match_condition_subject_access_review_version: String::new(),
            failure_policy: String::new(),
            connection_info: ConnectionInfo::default(),
            match_conditions: Vec::new(),
        }
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct ConnectionInfo {
    r#type: String,
    kube_config_file: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct MatchCondition {
    expression: String,
}

/// Duration in Go's format, for example `5m0s`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct GoDuration(jiff::SignedDuration);

impl GoDuration {
    const fn seconds(seconds: i64) -> Self {
        Self(jiff::SignedDuration::from_secs(seconds))
    }

    fn std(self) -> Duration {
        self.0.try_into().unwrap_or_default()
    }

    fn format_go(self) -> String {
        format!("{:#}", self.0).replace(' ', "")
    }
}

impl<'de> Deserialize<'de> for GoDuration {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let read = api::formats::duration::parse_signed(&text);
        read.map(Self).ok_or_else(|| D::Error::custom(format!("invalid duration {text:?}")))
    }
}

/// A configured authorizer.
#[derive(Debug)]
pub(super) struct AuthorizerConfig {
    pub name: String,
    pub authorizer_type: AuthorizerType,
}

#[derive(Debug)]
pub(super) enum AuthorizerType {
    AlwaysAllow,
    AlwaysDeny,
    Node,
    Rbac,
    Webhook(WebhookAuthorizerConfig),
}

/// Validated and compiled configuration of a webhook.
#[derive(Debug)]
pub(super) struct WebhookAuthorizerConfig {
    pub kubeconfig: PathBuf,
    pub timeout: Duration,
    /// Cache TTLs of allowed and other responses; none: not cached.
    pub cache_ttls: [Option<Duration>; 2],
    /// Version of the SubjectAccessReview sent to the webhook.
    pub version: &'static str,
    /// Verdict if the webhook fails.
    pub on_error: Verdict,
    pub conditions: Vec<Expression>,
}

impl AuthorizerType {
    pub(super) fn kind(&self) -> &'static str {
        match self {
            Self::AlwaysAllow => "AlwaysAllow",
            Self::AlwaysDeny => "AlwaysDeny",
            Self::Node => "Node",
            Self::Rbac => "RBAC",
            Self::Webhook(_) => "Webhook",
        }
    }
}

/// Parses and validates a file. `required`: authorizer types that must be present, because they were at start.
pub(super) fn read(text: &str, required: &BTreeSet<&str>) -> Result<Vec<AuthorizerConfig>, String> {
    let config: Configuration = base::config_file::read(text).map_err(|e| e.to_string())?;
    let versions = ["v1", "v1beta1", "v1alpha1"].map(|v| format!("apiserver.config.k8s.io/{v}"));
    if config.kind != "AuthorizationConfiguration" || !versions.contains(&config.api_version) {
        let kind = config.kind;
        let version = config.api_version;
        return Err(format!("no kind {kind:?} is registered for version {version:?}"));
    }
    let mut errors = Vec::new();
    let authorizers = config.validate(&mut errors);
    let mut texts: Vec<String> = errors.iter().map(FieldError::to_string).collect();
    if texts.is_empty() {
        texts.extend(check_names_and_types(&authorizers, required));
    }
    match texts.as_slice() {
        [] => Ok(authorizers),
        [one] => Err(one.clone()),
        many => Err(format!("[{}]", many.join(", "))),
    }
}

fn check_names_and_types(authorizers: &[AuthorizerConfig], required: &BTreeSet<&str>) -> Vec<String> {
    let mut wrong = Vec::new();
    for one in authorizers.iter().filter(|one| !matches!(one.authorizer_type, AuthorizerType::Webhook(_))) {
        let kind = one.authorizer_type.kind();
        let name = &one.name;
        let expected = kind.to_lowercase();
        if *name != expected {
            wrong.push(format!("expected name {expected} for authorizer {kind} instead of {name}"));
        }
    }
    let missing: Vec<&str> = required
        .iter()
        .copied()
        .filter(|kind| !authorizers.iter().any(|one| one.authorizer_type.kind() == *kind))
        .collect();
    if !missing.is_empty() {
        wrong.push(format!("missing required types: [{}]", missing.join(" ")));
    }
    wrong
}

impl Configuration {
    fn validate(self, errors: &mut Vec<FieldError>) -> Vec<AuthorizerConfig> {
        if self.authorizers.is_empty() {
            let why = "at least one authorization mode must be defined";
            errors.push(FieldError::required("authorizers", why));
        }
        let mut types = HashSet::new();
        let mut seen = HashSet::new();
        let mut authorizers = Vec::new();
        for (i, authorizer) in self.authorizers.into_iter().enumerate() {
            let path = format!("authorizers[{i}]");
            let Authorizer { r#type, name, webhook } = authorizer;
            if r#type.is_empty() {
                errors.push(FieldError::required(format!("{path}.type"), ""));
                continue;
            }
            if !AUTHORIZER_TYPES.contains(&r#type.as_str()) {
                errors.push(FieldError::not_supported(format!("{path}.type"), r#type, AUTHORIZER_TYPES));
                continue;
            }
            if !types.insert(r#type.clone()) && r#type != "Webhook" {
                errors.push(FieldError::duplicate(format!("{path}.type"), r#type));
                continue;
            }
            check_name(&name, !seen.insert(name.clone()), &format!("{path}.name"), errors);
            if webhook.is_some() && r#type != "Webhook" {
                let why = "may only be specified when type=Webhook";
                errors.push(FieldError::invalid(format!("{path}.webhook"), "non-null", why));
            }
            let authorizer_type = match (r#type.as_str(), webhook) {
                ("AlwaysAllow", _) => Some(AuthorizerType::AlwaysAllow),
                ("AlwaysDeny", _) => Some(AuthorizerType::AlwaysDeny),
                ("Node", _) => Some(AuthorizerType::Node),
                ("RBAC", _) => Some(AuthorizerType::Rbac),
                (_, Some(webhook)) => webhook.compile(&path, errors).map(AuthorizerType::Webhook),
                (_, None) => {
                    errors
                        .push(FieldError::required(format!("{path}.webhook"), "required when type=Webhook"));
                    None
                }
            };
            authorizers
                .extend(authorizer_type.map(|authorizer_type| AuthorizerConfig { name, authorizer_type }));
        }
        authorizers
    }
}

fn check_name(name: &str, duplicate: bool, path: &str, errors: &mut Vec<FieldError>) {
    let wrong = names::subdomain(name);
    if name.is_empty() {
        errors.push(FieldError::required(path, ""));
    } else if duplicate {
        errors.push(FieldError::duplicate(path, name));
    } else if !wrong.is_empty() {
        let why = format!("authorizer name is invalid: {}", wrong.join(", "));
        errors.push(FieldError::invalid(path, name, why));
    }
}

impl Webhook {
    /// Returns none if the configuration is invalid.
    fn compile(&self, path: &str, errors: &mut Vec<FieldError>) -> Option<WebhookAuthorizerConfig> {
        let before = errors.len();
        self.check_durations(path, errors);
        let version = one_of(
            &self.subject_access_review_version,
            &["v1", "v1beta1"],
            &format!("{path}.subjectAccessReviewVersion"),
            errors,
        );
        self.check_condition_version(path, errors);
        let policy =
            one_of(&self.failure_policy, &["NoOpinion", "Deny"], &format!("{path}.failurePolicy"), errors);
        let kubeconfig = self.connection_info.check(&format!("{path}.connectionInfo"), errors);
        let conditions = self.conditions(path, errors);
        if errors.len() > before {
            return None;
        }
        let cache_ttl = |wanted: bool, ttl: GoDuration| wanted.then(|| ttl.std());
        Some(WebhookAuthorizerConfig {
            kubeconfig: kubeconfig?,
            timeout: self.timeout.std(),
            cache_ttls: [
                cache_ttl(self.cache_authorized_requests, self.authorized_ttl),
                cache_ttl(self.cache_unauthorized_requests, self.unauthorized_ttl),
            ],
            version: version?,
            on_error: if policy? == "Deny" { Verdict::Deny } else { Verdict::NoOpinion },
            conditions,
        })
    }

    fn check_durations(&self, path: &str, errors: &mut Vec<FieldError>) {
        let mut check = |name: &str, time: GoDuration, most: Option<Duration>, why: &str| {
            let path = format!("{path}.{name}");
            if time.0.is_zero() {
                errors.push(FieldError::required(path, ""));
            } else if time.0.is_negative() || most.is_some_and(|most| time.std() > most) {
                errors.push(FieldError::invalid(path, time.format_go(), why));
            }
        };
        check("timeout", self.timeout, Some(MAX_TIMEOUT), "must be > 0s and <= 30s");
        check("authorizedTTL", self.authorized_ttl, None, "must be > 0s");
        check("unauthorizedTTL", self.unauthorized_ttl, None, "must be > 0s");
    }

    fn check_condition_version(&self, path: &str, errors: &mut Vec<FieldError>) {
        let path = format!("{path}.matchConditionSubjectAccessReviewVersion");
        match self.match_condition_subject_access_review_version.as_str() {
            "v1" => {}
            "" if self.match_conditions.is_empty() => {}
            "" => errors.push(FieldError::required(path, "required if match conditions are specified")),
            other => errors.push(FieldError::not_supported(path, other, ["v1"])),
        }
    }

    fn conditions(&self, path: &str, errors: &mut Vec<FieldError>) -> Vec<Expression> {
        let path = format!("{path}.matchConditions");
        if self.match_conditions.len() > MAX_MATCH_CONDITIONS {
            errors.push(FieldError::too_many(path, self.match_conditions.len(), MAX_MATCH_CONDITIONS));
            return Vec::new();
        }
        let mut seen = HashSet::new();
        let mut conditions = Vec::new();
        for (i, condition) in self.match_conditions.iter().enumerate() {
            let path = format!("{path}[{i}].expression");
            let source = condition.expression.as_str();
            if source.trim().is_empty() {
                errors.push(FieldError::required(path, ""));
            } else if !seen.insert(source) {
                errors.push(FieldError::duplicate(path, source));
            } else {
                match Expression::compile(source, "request", request_type()) {
                    Ok(expression) if matches!(expression.kind(), Type::Bool) => conditions.push(expression),
                    Ok(expression) => {
                        let why = format!("must evaluate to bool but got {}", expression.kind().name());
                        errors.push(FieldError::invalid(path, source, why));
                    }
                    Err(why) => {
                        errors.push(FieldError::invalid(path, source, format!("compilation failed: {why}")));
                    }
                }
            }
        }
        conditions
    }
}

/// Type of the CEL variable `request`: `SubjectAccessReviewSpec`.
pub(super) fn request_type() -> Type {
    let text = || Type::String;
    let texts = || Type::list(Type::String);
    let requirement = Type::fields(
        "kubernetes.SelectorRequirement",
        [("key", text()), ("operator", text()), ("values", texts())],
    );
    let selector = |name| {
        Type::fields(name, [("rawSelector", text()), ("requirements", Type::list(requirement.clone()))])
    };
    let resource = Type::fields(
        "kubernetes.ResourceAttributes",
        [
            ("namespace", text()),
            ("verb", text()),
            ("group", text()),
            ("version", text()),
            ("resource", text()),
            ("subresource", text()),
            ("name", text()),
            ("fieldSelector", selector("kubernetes.FieldSelectorAttributes")),
            ("labelSelector", selector("kubernetes.LabelSelectorAttributes")),
        ],
    );
    let url = Type::fields("kubernetes.NonResourceAttributes", [("path", text()), ("verb", text())]);
    Type::fields(
        "kubernetes.SubjectAccessReviewSpec",
        [
            ("resourceAttributes", resource),
            ("nonResourceAttributes", url),
            ("user", text()),
            ("groups", texts()),
            ("extra", Type::map(texts())),
            ("uid", text()),
        ],
    )
}

fn one_of(
    value: &str,
    known: &[&'static str],
    path: &str,
    errors: &mut Vec<FieldError>,
) -> Option<&'static str> {
    let found = known.iter().copied().find(|k| *k == value);
    match (found, value) {
        (Some(_), _) => {}
        (None, "") => errors.push(FieldError::required(path, "")),
        (None, other) => errors.push(FieldError::not_supported(path, other, known)),
    }
    found
}

impl ConnectionInfo {
    fn check(&self, path: &str, errors: &mut Vec<FieldError>) -> Option<PathBuf> {
        // `InClusterConfig` is not supported: the server would call itself in an endless loop.
        one_of(&self.r#type, &["KubeConfigFile"], &format!("{path}.type"), errors)?;
        let path = format!("{path}.kubeConfigFile");
        let file = self.kube_config_file.as_deref().unwrap_or_default();
        let why = match (file, std::fs::metadata(file)) {
            ("", _) => {
                errors.push(FieldError::required(path, ""));
                return None;
            }
            (relative, _) if !relative.starts_with('/') => "must be an absolute path".to_owned(),
            (_, Err(error)) => format!("error loading file: {error}"),
            (_, Ok(found)) if !found.is_file() => "must be a regular file".to_owned(),
            (file, Ok(_)) => return Some(PathBuf::from(file)),
        };
        errors.push(FieldError::invalid(path, file, why));
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(authorizers: &str) -> String {
        format!(
            "apiVersion: apiserver.config.k8s.io/v1\nkind: AuthorizationConfiguration\nauthorizers:\n{authorizers}"
        )
    }

    const HOOK: &str = "- type: Webhook\n  name: hook\n  webhook:\n    timeout: 3s\n    subjectAccessReviewVersion: v1\n    matchConditionSubjectAccessReviewVersion: v1\n    failurePolicy: Deny\n    connectionInfo: {type: KubeConfigFile, kubeConfigFile: /dev/stdin}\n    matchConditions:\n    - expression: request.user != 'root'\n";

    #[test]
    fn authorizers_keep_their_configured_order() {
        let dir = tempfile::tempdir().unwrap();
        let kubeconfig = dir.path().join("hook");
        std::fs::write(&kubeconfig, "").unwrap();
        let hook = HOOK.replace("/dev/stdin", kubeconfig.to_str().unwrap());
        let text = file(&format!("- {{type: Node, name: node}}\n{hook}- {{type: RBAC, name: rbac}}\n"));
        let authorizers = read(&text, &BTreeSet::from(["Node", "RBAC"])).unwrap();
        let kinds: Vec<&str> = authorizers.iter().map(|a| a.authorizer_type.kind()).collect();
        assert_eq!(kinds, ["Node", "Webhook", "RBAC"]);
        let AuthorizerType::Webhook(hook) = &authorizers[1].authorizer_type else {
            unreachable!("the second is the webhook")
        };
        assert_eq!(hook.timeout, Duration::from_secs(3));
        assert_eq!(hook.cache_ttls, [Some(Duration::from_secs(300)), Some(Duration::from_secs(30))]);
        assert_eq!((hook.on_error, hook.version, hook.conditions.len()), (Verdict::Deny, "v1", 1));
    }

    #[test]
    fn invalid_configurations_are_rejected_with_field_paths() {
        let node = "- {type: Node, name: node}\n";
        let hook = |from: &str, to: &str| file(&HOOK.replace(from, to));
        let table = [
            (
                file("").replace("authorizers:\n", ""),
                "authorizers: Required value: at least one authorization mode must be defined",
            ),
            (file("- {type: ABAC, name: abac}\n"), "authorizers[0].type: Unsupported value: \"ABAC\""),
            (file(&node.repeat(2)), "authorizers[1].type: Duplicate value: \"Node\""),
            (file("- {type: Node, name: x}\n"), "expected name node for authorizer Node instead of x"),
            (file(node), "missing required types: [RBAC]"),
            (
                file("- {type: RBAC, name: rbac, webhook: {}}\n"),
                "authorizers[0].webhook: Invalid value: \"non-null\"",
            ),
            (file("- {type: Webhook, name: h}\n"), "authorizers[0].webhook: Required value"),
            (
                hook("name: hook", "name: Hook"),
                "authorizers[0].name: Invalid value: \"Hook\": authorizer name is invalid",
            ),
            (
                hook("timeout: 3s", "timeout: 31s"),
                "authorizers[0].timeout: Invalid value: \"31s\": must be > 0s and <= 30s",
            ),
            (
                hook("timeout: 3s", "unauthorizedTTL: 0s"),
                "authorizers[0].timeout: Required value, authorizers[0].unauthorizedTTL: Required value",
            ),
            (
                hook("failurePolicy: Deny", "failurePolicy: Ignore"),
                "authorizers[0].failurePolicy: Unsupported value: \"Ignore\": supported values: \"NoOpinion\", \"Deny\"",
            ),
            (
                hook("KubeConfigFile,", "InClusterConfig,"),
                "authorizers[0].connectionInfo.type: Unsupported value",
            ),
            (
                hook("/dev/stdin", "relative"),
                "kubeConfigFile: Invalid value: \"relative\": must be an absolute path",
            ),
            (hook("/dev/stdin", "/nowhere/x"), "error loading file"),
            (
                hook("request.user != 'root'", "request.user !="),
                "authorizers[0].matchConditions[0].expression: Invalid value: \"request.user !=\": compilation failed",
            ),
            (hook("request.user", "object.user"), "undeclared reference to 'object'"),
            (hook("request.user != 'root'", "request.user"), "must evaluate to bool but got string"),
            (hook("timeout:", "timeLimit:"), "unknown field"),
            (
                file(node).replace("/v1", "/v9"),
                "no kind \"AuthorizationConfiguration\" is registered for version",
            ),
        ];
        for (text, expected) in table {
            let error = read(&text, &BTreeSet::from(["RBAC"])).map(|_| ()).unwrap_err();
            assert!(error.contains(expected), "{expected}\n{error}");
        }
    }
}
