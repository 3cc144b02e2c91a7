//! Distributed claims (OpenID Connect Core 1.0, section 5.6.2): instead of a claim, a token names an endpoint that
//! returns it in another token. Issuers use them for long lists of groups.

use api::json::Map;
use base::Secret;

/// Endpoint that has a claim.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ClaimSource {
    pub endpoint: String,
    /// Bearer token for the endpoint.
    pub access_token: Option<Secret>,
}

/// Returns the endpoint of `claim` in verified claims; `None` if the claim is not distributed.
pub(super) fn source_of(claims: &Map, claim: &str) -> Result<Option<ClaimSource>, String> {
    let Some(names) = claims.get("_claim_names").filter(|_| !claims.contains_key(claim)) else {
        return Ok(None);
    };
    let names = names.as_object().ok_or("error parsing distributed claim names: not an object")?;
    let Some(name) = names.get(claim) else { return Ok(None) };
    let name = name.as_str().ok_or("error parsing distributed claim names: not a string")?;
    let source = claims.get("_claim_sources").ok_or("no claim sources")?.get(name);
    let source = source.ok_or_else(|| {
        format!("id token _claim_names contained a source {name} missing in _claims_sources")
    })?;
    let text = |field: &str| source[field].as_str().filter(|text| !text.is_empty()).map(str::to_owned);
    // A source without an endpoint is an aggregated claim, which Kubernetes ignores.
    Ok(text("endpoint")
        .map(|endpoint| ClaimSource { endpoint, access_token: text("access_token").map(Secret::new) }))
}

#[cfg(test)]
mod tests {
    use api::json::json;

    use super::*;

    #[test]
    fn the_source_of_a_claim_is_found() {
        let names = json!({"groups": "s"});
        let sources = json!({"s": {"endpoint": "https://e", "access_token": "t"}});
        let found = ClaimSource { endpoint: "https://e".into(), access_token: Some("t".into()) };
        for (claims, expected) in [
            (json!({"_claim_names": names, "_claim_sources": sources}), Ok(Some(found))),
            (json!({"_claim_names": names, "_claim_sources": sources, "groups": []}), Ok(None)),
            (json!({"_claim_names": {"other": "s"}, "_claim_sources": sources}), Ok(None)),
            (json!({"_claim_names": names, "_claim_sources": {"s": {"JWT": "x"}}}), Ok(None)),
            (json!({"_claim_names": names, "_claim_sources": {}}), Err(())),
            (json!({"_claim_names": names}), Err(())),
            (json!({"_claim_names": 1}), Err(())),
        ] {
            assert_eq!(source_of(claims.as_object().unwrap(), "groups").map_err(drop), expected, "{claims}");
        }
    }
}
