//! Parses and validates an `AuthenticationConfiguration`.

use std::collections::HashSet;

use api::FieldError;
use api::json::Value;

use https::redact_password;

use super::compile::CompiledClaims;
use super::config::{Anonymous, ConfigError, Configuration};

/// Maximum number of issuers in a configuration.
const MAX_ISSUERS: usize = 64;

impl Configuration {
    /// Parses and validates a file. `disallowed_issuers`: issuers of service-account tokens, whose URLs no configured
    /// issuer may use.
    pub(crate) fn parse(
        text: &str,
        disallowed_issuers: &[String],
    ) -> Result<(Self, Vec<CompiledClaims>), ConfigError> {
        let config: Self = base::config_file::read(text).map_err(|e| ConfigError::Syntax(e.to_string()))?;
        let versions = ["v1", "v1beta1", "v1alpha1"].map(|v| format!("apiserver.config.k8s.io/{v}"));
        if config.kind != "AuthenticationConfiguration" || !versions.contains(&config.api_version) {
            return Err(ConfigError::Kind { kind: config.kind, version: config.api_version });
        }
        let mut errors = Vec::new();
        let compiled_claims = config.validate(disallowed_issuers, &mut errors);
        match errors.is_empty() {
            true => Ok((config, compiled_claims)),
            false => Err(ConfigError::Invalid(errors)),
        }
    }

    fn validate(&self, disallowed_issuers: &[String], errors: &mut Vec<FieldError>) -> Vec<CompiledClaims> {
        if self.jwt.len() > MAX_ISSUERS {
            errors.push(FieldError::too_many("jwt", self.jwt.len(), MAX_ISSUERS));
            return Vec::new();
        }
        let mut urls = HashSet::new();
        let mut discoveries = HashSet::new();
        let mut compiled_claims = Vec::new();
        for (i, authenticator) in self.jwt.iter().enumerate() {
            let path = format!("jwt[{i}]");
            let issuer = &authenticator.issuer;
            issuer.validate(disallowed_issuers, &format!("{path}.issuer"), errors);
            compiled_claims.extend(authenticator.compile(&path, errors));
            if !urls.insert(&issuer.url) {
                errors.push(FieldError::duplicate(
                    format!("{path}.issuer.url"),
                    &*redact_password(&issuer.url),
                ));
            }
            let discovery = &issuer.discovery_url;
            if !discovery.is_empty() && !discoveries.insert(discovery) {
                let path = format!("{path}.issuer.discoveryURL");
                errors.push(FieldError::duplicate(path, &*redact_password(discovery)));
            }
        }
        if let Some(Anonymous { enabled: false, conditions }) = &self.anonymous
            && !conditions.is_empty()
        {
            let why = "enabled should be set to true when conditions are defined";
            errors.push(FieldError::invalid("anonymous.conditions", Value::Null, why));
        }
        compiled_claims
    }
}
