//! Service-account tokens: JWTs of this cluster, bound to objects that must still exist. Legacy tokens without
//! expiry, stored in Secrets of type `kubernetes.io/service-account-token`, are valid as long as their Secret
//! contains them.

use api::formats::byte_string;
use api::json::Value;
use api::well_known::{LEGACY_TOKEN_ISSUER, TOKEN_INVALID_SINCE_LABEL, TOKEN_LAST_USED_LABEL};
use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use serde::Deserialize;

use super::authenticated::Authenticated;
use super::jwt::unverified_claims;
use super::settings::Authn;
use super::token_cache::token_hash;
use api::User;
use registry::storage::View;

/// Permitted clock skew, and how long tokens outlive the deletion timestamp of a bound object, in seconds.
const CLOCK_SKEW_S: i64 = 60;

/// Outcome of a token check.
pub(super) enum TokenCheck {
    Valid(Authenticated),
    /// Valid legacy token that is used for the first time today, with the namespace and name of its Secret.
    ValidFirstUseToday(Authenticated, String, String),
    /// Valid, but an object to which it is bound is missing from this view.
    NotFound(String),
    /// Issued by another issuer.
    OtherIssuer,
}

/// Validates a token against the objects of a view; the error gives the reason of the rejection.
pub(super) fn check(
    authn: &Authn,
    view: &View,
    token: &str,
    audiences: &[String],
) -> Result<TokenCheck, String> {
    let own = &authn.settings.issuers;
    let Some(claims) = signed_claims(authn, token, own)? else { return Ok(TokenCheck::OtherIssuer) };
    let legacy = claims["iss"] == LEGACY_TOKEN_ISSUER;
    let times = check_times(&claims, legacy, Timestamp::now().as_second());
    times.map_err(|why| why.to_owned())?;
    let token_audiences = match &claims["aud"] {
        Value::Array(list) => list.iter().filter_map(Value::as_str).map(str::to_owned).collect(),
        Value::String(one) => vec![one.clone()],
        // Tokens without audiences are valid for this API.
        _ => own.clone(),
    };
    let requested = if audiences.is_empty() { &own[..] } else { audiences };
    let audiences: Vec<String> = requested.iter().filter(|w| token_audiences.contains(w)).cloned().collect();
    if audiences.is_empty() {
        return Err(format!(
            "token audiences {token_audiences:?} is invalid for the target audiences {requested:?}"
        ));
    }
    let found = match legacy {
        true => legacy_token_user(view, &claims, token),
        false => bound_token_user(view, &claims).map(|user| (user, None)),
    };
    let stale = stale_token_annotation(authn, &claims, Timestamp::now().as_second());
    match found {
        Ok((user, None)) => Ok(TokenCheck::Valid(Authenticated { user, audiences, stale })),
        Ok((user, Some((namespace, name)))) => {
            Ok(TokenCheck::ValidFirstUseToday(Authenticated { user, audiences, stale }, namespace, name))
        }
        Err(BoundObjectError::NotFound(why)) => Ok(TokenCheck::NotFound(why)),
        Err(BoundObjectError::Invalid(why)) => Err(why),
    }
}

/// Counts a stale token and returns its audit annotation. Tokens that admission mounts into pods stay valid longer
/// than announced, because old clients read them only once.
fn stale_token_annotation(authn: &Authn, claims: &Value, now: i64) -> Option<String> {
    let late = now - claims["kubernetes.io"]["warnafter"].as_i64()?;
    if late < 0 {
        return None;
    }
    authn.metrics.stale_tokens.inc();
    let subject = claims["sub"].as_str().unwrap_or_default();
    Some(format!("subject: {subject}, seconds after warning threshold: {late}"))
}

/// Returns the claims of a token with a valid signature; none if another issuer signed it.
fn signed_claims(authn: &Authn, token: &str, own: &[String]) -> Result<Option<Arc<Value>>, String> {
    let hash = token_hash(token);
    let keys = *authn.pki.changes().borrow();
    if let Some(claims) = authn.tokens.get(&hash, keys) {
        return Ok(Some(claims));
    }
    // The claims are not trusted before the signature is verified: here they only select the issuer.
    let claims = unverified_claims(token).map_err(|e| e.to_string())?;
    let issuer = claims.get("iss").and_then(Value::as_str).unwrap_or_default();
    if issuer != LEGACY_TOKEN_ISSUER && !own.iter().any(|o| o == issuer) {
        return Ok(None);
    }
    authn.pki.signer().verify(token).map_err(|problem| problem.to_string())?;
    let claims = Arc::new(Value::Object(claims));
    authn.tokens.put(hash, claims.clone(), keys);
    Ok(Some(claims))
}

fn check_times(claims: &Value, legacy: bool, now: i64) -> Result<(), &'static str> {
    let time = |name: &str| match &claims[name] {
        Value::Null => Ok(None),
        time => time
            .as_i64()
            .or_else(|| time.as_f64().map(|t| t as i64))
            .map(Some)
            .ok_or("a time claim is not a number"),
    };
    match time("exp")? {
        Some(end) if end.saturating_add(CLOCK_SKEW_S) <= now => {
            return Err("service account token has expired");
        }
        None if !legacy => return Err("service account token has no expiry"),
        _ => {}
    }
    if time("nbf")?.is_some_and(|begin| begin > now + CLOCK_SKEW_S) {
        return Err("service account token is not valid yet");
    }
    match time("iat")?.is_some_and(|issued| issued > now + CLOCK_SKEW_S) {
        true => Err("service account token is issued in the future"),
        false => Ok(()),
    }
}

/// Reason why a bound object does not validate a token.
enum BoundObjectError {
    /// Missing from the view.
    NotFound(String),
    Invalid(String),
}

#[derive(Deserialize)]
struct PartialObject {
    metadata: PartialMetadata,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PartialMetadata {
    uid: String,
    deletion_timestamp: Option<Timestamp>,
}

/// Checks that the object exists with this UID and was not marked for deletion more than [`CLOCK_SKEW_S`] ago.
fn check_object_exists(view: &View, kind: &str, key: &str, uid: &str) -> Result<(), BoundObjectError> {
    let gone = || BoundObjectError::NotFound(format!("{kind} {key} does not exist"));
    let object = view.get(key).ok_or_else(gone)?;
    let bare: PartialObject = object.parse().map_err(|e| BoundObjectError::Invalid(e.to_string()))?;
    if bare.metadata.uid != uid {
        // Either the object was replaced by one of the same name, or the view is older than the object.
        return Err(BoundObjectError::NotFound(format!(
            "{kind} UID ({}) does not match claim ({uid})",
            bare.metadata.uid
        )));
    }
    let end = bare.metadata.deletion_timestamp;
    match end.is_some_and(|end| end.as_second() < Timestamp::now().as_second() - CLOCK_SKEW_S) {
        true => Err(BoundObjectError::Invalid(format!("{kind} {key} has been deleted"))),
        false => Ok(()),
    }
}

/// Returns the user if all objects to which the token is bound still exist.
fn bound_token_user(view: &View, claims: &Value) -> Result<User, BoundObjectError> {
    let bound = &claims["kubernetes.io"];
    let missing = |what: &str| BoundObjectError::Invalid(format!("{what} claim is missing"));
    let namespace = bound["namespace"].as_str().ok_or_else(|| missing("namespace"))?;
    let account = &bound["serviceaccount"];
    let name = account["name"].as_str().ok_or_else(|| missing("serviceaccount"))?;
    let uid = account["uid"].as_str().ok_or_else(|| missing("serviceaccount uid"))?;
    if claims["sub"] != format!("system:serviceaccount:{namespace}:{name}") {
        return Err(BoundObjectError::Invalid("sub claim is invalid".to_owned()));
    }
    check_object_exists(view, "service account", &format!("/core/serviceaccounts/{namespace}/{name}"), uid)?;
    let mut extra = BTreeMap::new();
    let mut add = |key: &str, value: &str| {
        extra.insert(format!("authentication.kubernetes.io/{key}"), vec![value.to_owned()]);
    };
    for (kind, prefix, must_exist) in [
        ("pod", format!("/core/pods/{namespace}/"), true),
        ("secret", format!("/core/secrets/{namespace}/"), true),
        ("node", "/core/nodes/".to_owned(), bound["pod"].is_null()),
    ] {
        if bound[kind].is_null() {
            continue;
        }
        let text = |field: &str| bound[kind][field].as_str().ok_or_else(|| missing(kind));
        // The node reference has only a name if the Node did not exist when the pod's token was issued.
        let name = text("name")?;
        let uid = if must_exist { text("uid")? } else { text("uid").unwrap_or("") };
        if must_exist {
            check_object_exists(view, kind, &format!("{prefix}{name}"), uid)?;
        }
        if kind != "secret" {
            add(&format!("{kind}-name"), name);
            if !uid.is_empty() {
                add(&format!("{kind}-uid"), uid);
            }
        }
    }
    if let Some(id) = claims["jti"].as_str() {
        add("credential-id", &format!("JTI={id}"));
    }
    Ok(User { extra, ..service_account_user(namespace, name, uid) })
}

fn service_account_user(namespace: &str, name: &str, uid: &str) -> User {
    User { uid: uid.to_owned(), ..User::of_service_account(namespace, name) }
}

/// Returns the current date in the format of the label [`TOKEN_LAST_USED_LABEL`].
pub(super) fn today() -> String {
    Timestamp::now().strftime("%Y-%m-%d").to_string()
}

type NamespacedName = (String, String);

/// Returns the user of a legacy token, and its Secret if the label [`TOKEN_LAST_USED_LABEL`] is not today's date.
fn legacy_token_user(
    view: &View,
    claims: &Value,
    token: &str,
) -> Result<(User, Option<NamespacedName>), BoundObjectError> {
    let wrong = |why: &str| BoundObjectError::Invalid(why.to_owned());
    let claim = |name: &str| {
        let value = claims[format!("kubernetes.io/serviceaccount/{name}")].as_str().filter(|v| !v.is_empty());
        value.ok_or_else(|| BoundObjectError::Invalid(format!("{name} claim is missing")))
    };
    let namespace = claim("namespace")?;
    let secret = claim("secret.name")?;
    let name = claim("service-account.name")?;
    let uid = claim("service-account.uid")?;
    if claims["sub"] != format!("system:serviceaccount:{namespace}:{name}") {
        return Err(wrong("sub claim is invalid"));
    }
    let object = view.get(&format!("/core/secrets/{namespace}/{secret}"));
    let object = object.ok_or_else(|| BoundObjectError::NotFound("token has been invalidated".to_owned()))?;
    let stored: Value = object.parse_value().map_err(|e| BoundObjectError::Invalid(e.to_string()))?;
    if stored["metadata"]["deletionTimestamp"].is_string() {
        return Err(wrong("token has been invalidated"));
    }
    let stored_token =
        stored["data"]["token"].as_str().and_then(|t| byte_string::decode(t).ok()).unwrap_or_default();
    if !super::bootstrap::same_secret(&stored_token, token.as_bytes()) {
        return Err(BoundObjectError::NotFound("token does not match server's copy".to_owned()));
    }
    if !stored["metadata"]["labels"][TOKEN_INVALID_SINCE_LABEL].is_null() {
        return Err(BoundObjectError::Invalid(format!(
            "the token in secret {namespace}/{secret} for service account {namespace}/{name} has been marked invalid. Use tokens from the TokenRequest API or manually created secret-based tokens, or remove the '{TOKEN_INVALID_SINCE_LABEL}' label from the secret to temporarily allow use of this token"
        )));
    }
    check_object_exists(view, "service account", &format!("/core/serviceaccounts/{namespace}/{name}"), uid)?;
    let marked = stored["metadata"]["labels"][TOKEN_LAST_USED_LABEL] == today().as_str();
    let secret = (!marked).then(|| (namespace.to_owned(), secret.to_owned()));
    Ok((service_account_user(namespace, name, uid), secret))
}

#[cfg(test)]
mod tests {
    use api::json::json;

    use super::*;

    #[test]
    fn token_times_allow_a_minute_of_clock_skew() {
        let now = 1_000_000;
        let table = [
            (json!({"exp": now + 1}), Ok(())),
            (json!({"exp": now - 59}), Ok(())),
            (json!({"exp": now - 60}), Err("service account token has expired")),
            (json!({"exp": now + 1, "nbf": now + 60}), Ok(())),
            (json!({"exp": now + 1, "nbf": now + 61}), Err("service account token is not valid yet")),
            (json!({"exp": now + 1, "iat": now + 61}), Err("service account token is issued in the future")),
            (json!({"exp": "tomorrow"}), Err("a time claim is not a number")),
            (json!({}), Err("service account token has no expiry")),
        ];
        for (claims, expected) in table {
            assert_eq!(check_times(&claims, false, now), expected, "{claims}");
        }
        assert_eq!(check_times(&json!({}), true, now), Ok(()), "a Secret's token");
    }
}
