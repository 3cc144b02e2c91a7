//! `AuthenticationConfiguration` (apiserver.config.k8s.io/v1): trusted token issuers and anonymous access. Validation
//! errors have Kubernetes' wording.

use std::collections::HashSet;

use api::FieldError;
use http::Uri;
use serde::Deserialize;

use https::{Roots, redact_password};

/// Contents of the configuration file.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct Configuration {
    pub api_version: String,
    pub kind: String,
    #[serde(default)]
    pub jwt: Vec<JwtAuthenticator>,
    #[serde(default)]
    pub anonymous: Option<Anonymous>,
}

/// Anonymous access: whether requests without credentials are accepted as `system:anonymous`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct Anonymous {
    pub enabled: bool,
    /// Paths that allow anonymous requests; empty: all.
    #[serde(default)]
    pub conditions: Vec<Condition>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Condition {
    pub path: String,
}

impl Anonymous {
    pub(crate) fn allows(&self, path: &str) -> bool {
        self.enabled && (self.conditions.is_empty() || self.conditions.iter().any(|c| c.path == path))
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(crate) struct JwtAuthenticator {
    pub issuer: Issuer,
    pub(super) claim_validation_rules: Vec<ClaimValidationRule>,
    pub(super) claim_mappings: ClaimMappings,
    pub(super) user_validation_rules: Vec<UserValidationRule>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(crate) struct Issuer {
    pub url: String,
    #[serde(rename = "discoveryURL")]
    pub discovery_url: String,
    pub certificate_authority: String,
    pub audiences: Vec<String>,
    audience_match_policy: String,
    egress_selector_type: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(super) struct ClaimValidationRule {
    pub claim: String,
    pub required_value: String,
    pub expression: String,
    pub message: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(super) struct ClaimMappings {
    pub username: PrefixedClaimOrExpression,
    pub groups: PrefixedClaimOrExpression,
    pub uid: ClaimOrExpression,
    pub extra: Vec<ExtraMapping>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct PrefixedClaimOrExpression {
    pub claim: String,
    pub prefix: Option<String>,
    pub expression: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct ClaimOrExpression {
    pub claim: String,
    pub expression: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(super) struct ExtraMapping {
    pub key: String,
    pub value_expression: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct UserValidationRule {
    pub expression: String,
    pub message: String,
}

/// Reason why a configuration file is rejected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigError {
    #[error("{0}")]
    Syntax(String),
    #[error("no kind {kind:?} is registered for version {version:?}")]
    Kind { kind: String, version: String },
    #[error("{}", join_errors(.0))]
    Invalid(Vec<FieldError>),
}

fn join_errors(errors: &[FieldError]) -> String {
    let texts: Vec<String> = errors.iter().map(FieldError::to_string).collect();
    match texts.as_slice() {
        [one] => one.clone(),
        many => format!("[{}]", many.join(", ")),
    }
}

impl Issuer {
    pub(super) fn validate(&self, disallowed_issuers: &[String], path: &str, errors: &mut Vec<FieldError>) {
        match self.url.as_str() {
            "" => errors.push(FieldError::required(format!("{path}.url"), "")),
            url => check_url(url, disallowed_issuers, &format!("{path}.url"), errors),
        }
        if !self.discovery_url.is_empty() {
            let path = format!("{path}.discoveryURL");
            if !self.url.is_empty()
                && self.url.trim_end_matches('/') == self.discovery_url.trim_end_matches('/')
            {
                let why = "discoveryURL must be different from URL";
                errors.push(FieldError::invalid(&path, &*redact_password(&self.discovery_url), why));
            }
            check_url(&self.discovery_url, &[], &path, errors);
        }
        self.check_audiences(path, errors);
        if !self.certificate_authority.is_empty()
            && let Err(problem) = Roots::from_pem_or_machine(self.certificate_authority.as_bytes())
        {
            let path = format!("{path}.certificateAuthority");
            errors.push(FieldError::invalid(path, "<omitted>", problem));
        }
        if !self.egress_selector_type.is_empty() {
            let why = "this server has no egress selectors";
            let path = format!("{path}.egressSelectorType");
            errors.push(FieldError::invalid(path, self.egress_selector_type.as_str(), why));
        }
    }

    fn check_audiences(&self, path: &str, errors: &mut Vec<FieldError>) {
        let at = format!("{path}.audiences");
        if self.audiences.is_empty() {
            return errors.push(FieldError::required(&at, format!("at least one {at} is required")));
        }
        let mut seen = HashSet::new();
        for (i, audience) in self.audiences.iter().enumerate() {
            if audience.is_empty() {
                errors.push(FieldError::required(format!("{at}[{i}]"), ""));
            }
            if !seen.insert(audience) {
                errors.push(FieldError::duplicate(format!("{at}[{i}]"), audience.as_str()));
            }
        }
        let policy = self.audience_match_policy.as_str();
        let why = match (self.audiences.len(), policy) {
            (_, "MatchAny") | (1, "") => return,
            (1, _) => "audienceMatchPolicy must be empty or MatchAny for single audience",
            _ => "audienceMatchPolicy must be MatchAny for multiple audiences",
        };
        errors.push(FieldError::invalid(format!("{path}.audienceMatchPolicy"), policy, why));
    }
}

fn check_url(url: &str, disallowed_issuers: &[String], path: &str, errors: &mut Vec<FieldError>) {
    let redacted = redact_password(url);
    let mut invalid = |why: String| errors.push(FieldError::invalid(path, &*redacted, why));
    if disallowed_issuers.iter().any(|o| o == url) {
        let list = disallowed_issuers.join(" ");
        invalid(format!("URL must not overlap with disallowed issuers: [{list}]"));
    }
    let Ok(parsed) = url.parse::<Uri>() else { return invalid(format!("parse {redacted:?}: invalid URL")) };
    if parsed.scheme_str() != Some("https") {
        invalid("URL scheme must be https".to_owned());
    }
    if parsed.authority().is_some_and(|a| a.as_str().contains('@')) {
        invalid("URL must not contain a username or password".to_owned());
    }
    if parsed.query().is_some_and(|q| !q.is_empty()) {
        invalid("URL must not contain a query".to_owned());
    }
    if url.split_once('#').is_some_and(|(_, fragment)| !fragment.is_empty()) {
        invalid("URL must not contain a fragment".to_owned());
    }
}
