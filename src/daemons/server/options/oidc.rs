//! Kubernetes' `--oidc-*` options: one token issuer without a configuration file. They are converted to the
//! equivalent AuthenticationConfiguration.

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use super::Options;

/// Returns the AuthenticationConfiguration as JSON; `None` without `--oidc-*` options.
pub(super) fn configuration(options: &Options) -> Result<Option<String>> {
    let (url, client) = match (&options.oidc_issuer_url, &options.oidc_client_id) {
        (Some(url), Some(client)) => (url, client),
        (None, None) if !has_further_options(options) => return Ok(None),
        _ => bail!("the --oidc-* options require --oidc-issuer-url and --oidc-client-id"),
    };
    let username = options.oidc_username_claim.as_deref().unwrap_or("sub");
    let username_prefix = match options.oidc_username_prefix.as_deref() {
        Some("-") => String::new(),
        // The prefix separates the issuer's users from the cluster's. Email addresses are already unique.
        None | Some("") if username != "email" => format!("{url}#"),
        given => given.unwrap_or_default().to_owned(),
    };
    let mut issuer = json!({"url": url, "audiences": [client]});
    if let Some(path) = &options.oidc_ca_file {
        let pem = std::fs::read(path)
            .map(base::config_file::to_text)
            .with_context(|| format!("--oidc-ca-file {path}"))?;
        issuer["certificateAuthority"] = pem.into();
    }
    let mut mappings = json!({"username": {"claim": username, "prefix": username_prefix}});
    if let Some(claim) = &options.oidc_groups_claim {
        let prefix = options.oidc_groups_prefix.as_deref().unwrap_or_default();
        mappings["groups"] = json!({"claim": claim, "prefix": prefix});
    }
    let rules = options
        .oidc_required_claim
        .iter()
        .map(|rule| required_claim(rule))
        .collect::<Result<Vec<Value>>>()?;
    let jwt = json!([{"issuer": issuer, "claimMappings": mappings, "claimValidationRules": rules}]);
    let kind = "AuthenticationConfiguration";
    Ok(Some(json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": kind, "jwt": jwt}).to_string()))
}

/// Returns the accepted signing algorithms. With an AuthenticationConfiguration all supported algorithms are
/// accepted, as in Kubernetes: the issuer's keys determine the algorithm.
pub(super) fn algorithms(options: &Options) -> Vec<String> {
    match options.oidc_signing_algs.as_slice() {
        [] => vec!["RS256".to_owned()],
        given => given.to_vec(),
    }
}

fn has_further_options(options: &Options) -> bool {
    let texts = [
        &options.oidc_username_claim,
        &options.oidc_username_prefix,
        &options.oidc_groups_claim,
        &options.oidc_groups_prefix,
        &options.oidc_ca_file,
    ];
    texts.iter().any(|text| text.is_some())
        || !options.oidc_required_claim.is_empty()
        || !options.oidc_signing_algs.is_empty()
}

fn required_claim(rule: &str) -> Result<Value> {
    let (claim, value) = rule
        .split_once('=')
        .with_context(|| format!("invalid --oidc-required-claim {rule:?}: must be CLAIM=VALUE"))?;
    Ok(json!({"claim": claim, "requiredValue": value}))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(yaml: &str) -> Options {
        serde_saphyr::from_str(yaml).unwrap()
    }

    #[test]
    fn options_are_converted_to_an_authentication_configuration() {
        assert_eq!(configuration(&Options::default()).unwrap(), None);
        let read = |more: &str| -> Value {
            let keys = format!("oidcIssuerUrl: https://id.example.com\noidcClientId: k8s\n{more}");
            let text = configuration(&options(&keys)).unwrap().expect("a configuration");
            serde_json::from_str::<Value>(&text).unwrap()["jwt"][0].clone()
        };
        let jwt = read("");
        assert_eq!(jwt["issuer"], json!({"url": "https://id.example.com", "audiences": ["k8s"]}));
        let username = json!({"username": {"claim": "sub", "prefix": "https://id.example.com#"}});
        assert_eq!(jwt["claimMappings"], username);
        let jwt = read(
            "oidcUsernameClaim: email\noidcGroupsClaim: roles\noidcGroupsPrefix: 'id:'\noidcRequiredClaim: [hd=example.com]\n",
        );

        let expected = json!({"username": {"claim": "email", "prefix": ""}, "groups": {"claim": "roles", "prefix": "id:"}});
        assert_eq!(jwt["claimMappings"], expected);
        assert_eq!(jwt["claimValidationRules"], json!([{"claim": "hd", "requiredValue": "example.com"}]));
        assert_eq!(read("oidcUsernamePrefix: '-'")["claimMappings"]["username"]["prefix"], "");
        assert_eq!(algorithms(&Options::default()), ["RS256"]);
        assert_eq!(algorithms(&options("oidcSigningAlgs: [ES256, ES512]")), ["ES256", "ES512"]);
    }

    #[test]
    fn incomplete_options_are_errors() {
        for yaml in [
            "oidcIssuerUrl: https://a",
            "oidcGroupsClaim: roles",
            "oidcSigningAlgs: [ES256]",
            "oidcIssuerUrl: https://a\noidcClientId: b\noidcRequiredClaim: [x]",
            "oidcIssuerUrl: https://a\noidcClientId: b\noidcCaFile: /no/such/file",
        ] {
            assert!(configuration(&options(yaml)).is_err(), "{yaml}");
        }
    }
}
