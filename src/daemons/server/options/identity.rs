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

    /// Merges and validates the options. Flags override the file.
    pub(crate) fn resolve(flags: &Options, file: &Options) -> Result<Self> {
        let parse = |text: Option<String>, option: &str| match text {
            Some(text) => duration::parse(&text).map(Some).with_context(|| option.to_owned()),
            None => Ok(None),
        };
        let kubeconfig = either(
            &flags.authentication_token_webhook_config_file,
            &file.authentication_token_webhook_config_file,
        );
        let version = token_review_version(flags, file)?;
        let cache_ttl = either(
            &flags.authentication_token_webhook_cache_ttl,
            &file.authentication_token_webhook_cache_ttl,
        );
        let cache_ttl = parse(cache_ttl, "--authentication-token-webhook-cache-ttl")?;
        let max_expiration =
            either(&flags.service_account_max_token_expiration, &file.service_account_max_token_expiration);
        let max_expiration = parse(max_expiration, "--service-account-max-token-expiration")?;
        if max_expiration.is_some_and(|limit| limit < MIN_TOKEN_LIMIT) {
            bail!("--service-account-max-token-expiration must be at least 1h");
        }
        let extend =
            flags.service_account_extend_token_expiration.or(file.service_account_extend_token_expiration);
        let issuers = match flags.service_account_issuer.is_empty() {
            true => file.service_account_issuer.clone(),
            false => flags.service_account_issuer.clone(),
        };
        check_issuers(&issuers)?;
        let jwks_uri = either(&flags.service_account_jwks_uri, &file.service_account_jwks_uri);
        if let Some(uri) = jwks_uri.as_deref().filter(|uri| !uri.starts_with("https://")) {
            bail!("service-account-jwks-uri requires https scheme, parsed as: {uri}");
        }
        let authentication_config = either(&flags.authentication_config, &file.authentication_config);
        let oidc = oidc::configuration(flags, file)?;
        if authentication_config.is_some() && oidc.is_some() {
            bail!(
                "--authentication-config and the --oidc-* options are mutually exclusive: configure the issuer in the file"
            );
        }
        Ok(Self {
            authentication_config,
            algorithms: oidc.iter().flat_map(|_| oidc::algorithms(flags, file)).collect(),
            oidc,
            anonymous_auth: either(&flags.anonymous_auth, &file.anonymous_auth),
            renew_expired_node_certificates: either(
                &flags.renew_expired_node_certificates,
                &file.renew_expired_node_certificates,
            ),
            token_webhook: kubeconfig.map(|kubeconfig| TokenWebhookConfig {
                kubeconfig,
                version,
                cache: cache_ttl.unwrap_or(TokenWebhookConfig::CACHE),
            }),
            authorization_config: either(&flags.authorization_config, &file.authorization_config),
            issuers,
            jwks_uri,
            signing_key_file: either(
                &flags.service_account_signing_key_file,
                &file.service_account_signing_key_file,
            ),
            max_token_expiration: max_expiration,
            extend_tokens: extend.unwrap_or(true),
            serving_certificate: serving_certificate(flags, file)?,
            client_ca_file: either(&flags.client_ca_file, &file.client_ca_file),
            token_auth_file: either(&flags.token_auth_file, &file.token_auth_file),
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

fn either<T: Clone>(a: &Option<T>, b: &Option<T>) -> Option<T> {
    a.clone().or_else(|| b.clone())
}

fn token_review_version(flags: &Options, file: &Options) -> Result<TokenReviewVersion> {
    let version =
        either(&flags.authentication_token_webhook_version, &file.authentication_token_webhook_version);
    match version.as_deref() {
        None | Some("v1") => Ok(TokenReviewVersion::V1),
        Some("v1beta1") => Ok(TokenReviewVersion::V1beta1),
        Some(other) => bail!("--authentication-token-webhook-version is v1 or v1beta1, not {other:?}"),
    }
}

fn serving_certificate(flags: &Options, file: &Options) -> Result<Option<(PathBuf, PathBuf)>> {
    let chain = either(&flags.tls_cert_file, &file.tls_cert_file);
    let key = either(&flags.tls_private_key_file, &file.tls_private_key_file);
    if chain.is_some() != key.is_some() {
        bail!("--tls-cert-file and --tls-private-key-file require each other");
    }
    Ok(chain.zip(key))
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
    fn flags_override_the_file_and_invalid_values_are_errors() {
        let flags = Options {
            authentication_config: Some("/a".into()),
            service_account_issuer: vec!["https://one".into(), "two".into()],
            ..Options::default()
        };
        let file = Options {
            authentication_config: Some("/b".into()),
            anonymous_auth: Some(false),
            authentication_token_webhook_config_file: Some("/hook".into()),
            authentication_token_webhook_cache_ttl: Some("30s".into()),
            authentication_token_webhook_version: Some("v1beta1".into()),
            ..Options::default()
        };
        let resolved = Identity::resolve(&flags, &file).unwrap();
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
        for flags in invalid {
            assert!(Identity::resolve(&flags, &Options::default()).is_err(), "{flags:?}");
        }
    }
}
