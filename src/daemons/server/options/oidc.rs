//! Kubernetes' `--oidc-*` options: one token issuer without a configuration file. They are converted to the
//! equivalent AuthenticationConfiguration.

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use super::Options;

/// Returns the AuthenticationConfiguration as JSON; `None` without `--oidc-*` options. Flags override the file.
pub(super) fn configuration(flags: &Options, file: &Options) -> Result<Option<String>> {
    let merged =
        |field: fn(&Options) -> &Option<String>| field(flags).clone().or_else(|| field(file).clone());
    let required = match flags.oidc_required_claim.is_empty() {
        true => &file.oidc_required_claim,
        false => &flags.oidc_required_claim,
    };
    let url = merged(|o| &o.oidc_issuer_url);
    let client = merged(|o| &o.oidc_client_id);
    let no_lists = required.is_empty() && given_algorithms(flags, file).is_empty();
    let others: [fn(&Options) -> &Option<String>; 5] = [
        |o| &o.oidc_username_claim,
        |o| &o.oidc_username_prefix,
        |o| &o.oidc_groups_claim,
        |o| &o.oidc_groups_prefix,
        |o| &o.oidc_ca_file,
    ];
    let (url, client) = match (url, client) {
        (Some(url), Some(client)) => (url, client),
        (None, None) if no_lists && others.iter().all(|field| merged(*field).is_none()) => {
            return Ok(None);
        }
        _ => bail!("the --oidc-* options require --oidc-issuer-url and --oidc-client-id"),
    };
    let [username, username_prefix, groups, groups_prefix, ca_file] = others.map(merged);
    let username = username.unwrap_or_else(|| "sub".to_owned());
    let username_prefix = match username_prefix.as_deref() {
        Some("-") => String::new(),
        // The prefix separates the issuer's users from the cluster's. Email addresses are already unique.
        None | Some("") if username != "email" => format!("{url}#"),
        given => given.unwrap_or_default().to_owned(),
    };
    let mut issuer = json!({"url": url, "audiences": [client]});
    if let Some(path) = ca_file {
        let pem = std::fs::read(&path)
            .and_then(base::config_file::decode)
            .with_context(|| format!("--oidc-ca-file {path}"))?;
        issuer["certificateAuthority"] = pem.into();
    }
    let mut mappings = json!({"username": {"claim": username, "prefix": username_prefix}});
    if let Some(claim) = groups {
        mappings["groups"] = json!({"claim": claim, "prefix": groups_prefix.unwrap_or_default()});
    }
    let rules = required.iter().map(|rule| required_claim(rule)).collect::<Result<Vec<Value>>>()?;
    let jwt = json!([{"issuer": issuer, "claimMappings": mappings, "claimValidationRules": rules}]);
    let kind = "AuthenticationConfiguration";
    Ok(Some(json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": kind, "jwt": jwt}).to_string()))
}

/// Returns the accepted signing algorithms. With an AuthenticationConfiguration all supported algorithms are
/// accepted, as in Kubernetes: the issuer's keys determine the algorithm.
pub(super) fn algorithms(flags: &Options, file: &Options) -> Vec<String> {
    match given_algorithms(flags, file) {
        [] => vec!["RS256".to_owned()],
        given => given.to_vec(),
    }
}

fn given_algorithms<'o>(flags: &'o Options, file: &'o Options) -> &'o [String] {
    if flags.oidc_signing_algs.is_empty() { &file.oidc_signing_algs } else { &flags.oidc_signing_algs }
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
        let none = Options::default();
        assert_eq!(configuration(&none, &none).unwrap(), None);
        let least = options("oidcIssuerUrl: https://id.example.com\noidcClientId: k8s\n");
        let read = |flags: &Options, file: &Options| -> Value {
            let text = configuration(flags, file).unwrap().expect("a configuration");
            serde_json::from_str::<Value>(&text).unwrap()["jwt"][0].clone()
        };
        let jwt = read(&none, &least);
        assert_eq!(jwt["issuer"], json!({"url": "https://id.example.com", "audiences": ["k8s"]}));
        let username = json!({"username": {"claim": "sub", "prefix": "https://id.example.com#"}});
        assert_eq!(jwt["claimMappings"], username);
        let more = options(
            "oidcUsernameClaim: email\noidcGroupsClaim: roles\noidcGroupsPrefix: 'id:'\noidcRequiredClaim: [hd=example.com]\n",
        );
        let jwt = read(&more, &least);
        let expected = json!({"username": {"claim": "email", "prefix": ""}, "groups": {"claim": "roles", "prefix": "id:"}});
        assert_eq!(jwt["claimMappings"], expected);
        assert_eq!(jwt["claimValidationRules"], json!([{"claim": "hd", "requiredValue": "example.com"}]));
        let bare = options("oidcUsernamePrefix: '-'\n");
        assert_eq!(read(&bare, &least)["claimMappings"]["username"]["prefix"], "");
        assert_eq!(algorithms(&none, &least), ["RS256"]);
        assert_eq!(algorithms(&options("oidcSigningAlgs: [ES256, ES512]"), &least), ["ES256", "ES512"]);
    }

    #[test]
    fn incomplete_options_are_errors() {
        let none = Options::default();
        for yaml in [
            "oidcIssuerUrl: https://a",
            "oidcGroupsClaim: roles",
            "oidcSigningAlgs: [ES256]",
            "oidcIssuerUrl: https://a\noidcClientId: b\noidcRequiredClaim: [x]",
            "oidcIssuerUrl: https://a\noidcClientId: b\noidcCaFile: /no/such/file",
        ] {
            assert!(configuration(&options(yaml), &none).is_err(), "{yaml}");
        }
    }
}
