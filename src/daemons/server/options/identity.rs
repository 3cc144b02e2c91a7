//! Authentication and authorization options of `trireme server`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use apiserver::{TokenReviewVersion, TokenWebhookConfig};

use super::{Options, oidc};
use terminal::duration;

/// As in Kubernetes: tokens are valid for at least ten minutes, and a limit below one hour is an error.
const MIN_TOKEN_LIMIT: Duration = Duration::from_secs(3600);

/// Resolved options for authentication and authorization.
pub(crate) struct Identity {
    authentication_config: Option<PathBuf>,
    /// AuthenticationConfiguration built from the `--oidc-*` options.
    oidc: Option<String>,
    /// Accepted signing algorithms for its tokens; empty accepts all that are supported.
    algorithms: Vec<String>,
    anonymous_auth: Option<bool>,
    renew_expired_node_certificates: Option<bool>,
    token_webhook: Option<TokenWebhookConfig>,
    authorization_config: Option<PathBuf>,
    issuers: Vec<String>,
    jwks_uri: Option<String>,
    pub signing_key_file: Option<PathBuf>,
    max_token_expiration: Option<Duration>,
    extend_tokens: bool,
    serving_certificate: Option<(PathBuf, PathBuf)>,
    client_ca_file: Option<PathBuf>,
    token_auth_file: Option<PathBuf>,
}

impl Identity {
    /// Returns the files that a server reads at its start.
    pub(crate) fn files(&self) -> impl Iterator<Item = &PathBuf> {
        [
            &self.authentication_config,
            &self.authorization_config,
            &self.signing_key_file,
            &self.client_ca_file,
            &self.token_auth_file,
        ]
        .into_iter()
        .flatten()
        .chain(self.serving_certificate.iter().flat_map(|(chain, key)| [chain, key]))
    }

    /// Validates the options and fills in the defaults.
    pub(crate) fn resolve(options: &Options) -> Result<Self> {
        if let Some(uri) = &options.service_account_jwks_uri
            && !uri.starts_with("https://")
        {
            bail!("service-account-jwks-uri requires https scheme, parsed as: {uri}");
        }
        check_issuers(&options.service_account_issuer)?;
        let oidc = oidc::configuration(options)?;
        if options.authentication_config.is_some() && oidc.is_some() {
            bail!(
                "--authentication-config and the --oidc-* options are mutually exclusive: configure the issuer in the file"
            );
        }
        Ok(Self {
            authentication_config: options.authentication_config.clone(),
            algorithms: if oidc.is_some() { oidc::algorithms(options) } else { Vec::new() },
            oidc,
            anonymous_auth: options.anonymous_auth,
            renew_expired_node_certificates: options.renew_expired_node_certificates,
            token_webhook: token_webhook(options)?,
            authorization_config: options.authorization_config.clone(),
            issuers: options.service_account_issuer.clone(),
            jwks_uri: options.service_account_jwks_uri.clone(),
            signing_key_file: options.service_account_signing_key_file.clone(),
            max_token_expiration: max_token_expiration(options)?,
            extend_tokens: options.service_account_extend_token_expiration.unwrap_or(true),
            serving_certificate: serving_certificate(options)?,
            client_ca_file: options.client_ca_file.clone(),
            token_auth_file: options.token_auth_file.clone(),
        })
    }

    /// Writes the options to the API server's configuration.
    pub(crate) fn apply(&self, config: &mut apiserver::Config) {
        config.authentication_config = self.authentication_config.clone();
        config.authentication_text = self.oidc.clone();
        config.token_algorithms = self.algorithms.clone();
        config.anonymous_auth = self.anonymous_auth;
        config.renews_expired_node_certificates = self.renew_expired_node_certificates.unwrap_or(true);
        config.token_webhook = self.token_webhook.clone();
        config.authorization_config = self.authorization_config.clone();
        config.service_account_issuers = self.issuers.clone();
        config.service_account_jwks_uri = self.jwks_uri.clone();
        config.max_token_expiration = self.max_token_expiration;
        config.extend_tokens = self.extend_tokens;
        config.serving_certificate = self.serving_certificate.clone();
        config.client_ca_file = self.client_ca_file.clone();
        config.token_auth_file = self.token_auth_file.clone();
    }
}

fn token_webhook(options: &Options) -> Result<Option<TokenWebhookConfig>> {
    let version = match options.authentication_token_webhook_version.as_deref() {
        None | Some("v1") => TokenReviewVersion::V1,
        Some("v1beta1") => TokenReviewVersion::V1beta1,
        Some(other) => bail!("--authentication-token-webhook-version is v1 or v1beta1, not {other:?}"),
    };
    let cache = match &options.authentication_token_webhook_cache_ttl {
        Some(text) => duration::parse(text).context("--authentication-token-webhook-cache-ttl")?,
        None => TokenWebhookConfig::CACHE,
    };
    let kubeconfig = options.authentication_token_webhook_config_file.clone();
    Ok(kubeconfig.map(|kubeconfig| TokenWebhookConfig { kubeconfig, version, cache }))
}

fn max_token_expiration(options: &Options) -> Result<Option<Duration>> {
    let Some(text) = &options.service_account_max_token_expiration else { return Ok(None) };
    let limit = duration::parse(text).context("--service-account-max-token-expiration")?;
    if limit < MIN_TOKEN_LIMIT {
        bail!("--service-account-max-token-expiration must be at least 1h");
    }
    Ok(Some(limit))
}

fn serving_certificate(options: &Options) -> Result<Option<(PathBuf, PathBuf)>> {
    if options.tls_cert_file.is_some() != options.tls_private_key_file.is_some() {
        bail!("--tls-cert-file and --tls-private-key-file require each other");
    }
    Ok(options.tls_cert_file.clone().zip(options.tls_private_key_file.clone()))
}

fn check_issuers(issuers: &[String]) -> Result<()> {
    for (i, issuer) in issuers.iter().enumerate() {
        if issuer.is_empty() {
            bail!("service-account-issuer should not be an empty string");
        }
        if issuer.contains(':') && issuer.parse::<http::Uri>().is_err() {
            bail!("service-account-issuer {issuer:?} contained a ':' but was not a valid URL");
        }
        if issuers[..i].contains(issuer) {
            bail!("service-account-issuer {issuer:?} is already specified");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_resolved_and_invalid_values_are_errors() {
        let options = Options {
            authentication_config: Some("/a".into()),
            service_account_issuer: vec!["https://one".into(), "two".into()],

            anonymous_auth: Some(false),
            authentication_token_webhook_config_file: Some("/hook".into()),
            authentication_token_webhook_cache_ttl: Some("30s".into()),
            authentication_token_webhook_version: Some("v1beta1".into()),
            ..Options::default()
        };
        let resolved = Identity::resolve(&options).unwrap();
        assert_eq!(resolved.authentication_config, Some("/a".into()));
        assert_eq!(resolved.anonymous_auth, Some(false));
        let webhook = resolved.token_webhook.unwrap();
        assert_eq!((webhook.version, webhook.cache), (TokenReviewVersion::V1beta1, Duration::from_secs(30)));
        assert_eq!(resolved.issuers, ["https://one", "two"]);
        let invalid = [
            Options { service_account_issuer: vec![String::new()], ..Options::default() },
            Options { service_account_issuer: vec!["a".into(), "a".into()], ..Options::default() },
            Options { service_account_jwks_uri: Some("http://x".into()), ..Options::default() },
            Options { service_account_max_token_expiration: Some("5m".into()), ..Options::default() },
            Options { authentication_token_webhook_cache_ttl: Some("soon".into()), ..Options::default() },
            Options { authentication_token_webhook_version: Some("v2".into()), ..Options::default() },
        ];
        for options in invalid {
            assert!(Identity::resolve(&options).is_err(), "{options:?}");
        }
    }
}
