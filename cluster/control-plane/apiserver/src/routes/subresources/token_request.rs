//! TokenRequest: issues a service-account token, bound to the account and optionally to a pod, a secret or a node.

use api::Status;
use api::json::{Value, json};
use api::writes::codec::{OwnKind, decode_as};
use http::StatusCode;
use pki::Pki;

use crate::config::Config;
use crate::reply::{self, Reply};
use crate::verbs::Call;
use registry::storage::View;

const KIND: OwnKind<'_> = OwnKind { group: "authentication.k8s.io", version: "v1", kind: "TokenRequest" };
const MIN_EXPIRATION_SECONDS: i64 = 600;
const DEFAULT_EXPIRATION_SECONDS: i64 = 3600;
const MAX_EXPIRATION_SECONDS: i64 = 1 << 32;
/// Expiration that admission requests for pods. Their programs may not support expiring tokens, so such a token is
/// valid for a year, but its file is replaced as if it expired after the requested time.
const WARN_ONLY_BOUND_TOKEN_SECONDS: i64 = 3607;
const EXTENDED_EXPIRATION_SECONDS: i64 = 365 * 24 * 3600;

/// Keys and options with which tokens are issued.
pub(crate) struct TokenIssuer {
    pki: Pki,
    /// Accepted issuers; not empty. New tokens name the first.
    names: Vec<String>,
    /// See [`Config::extend_tokens`].
    extends_tokens: bool,
    /// Maximum lifetime of a token.
    max_seconds: Option<i64>,
}

impl TokenIssuer {
    pub(crate) fn new(cfg: &Config) -> Self {
        Self {
            pki: cfg.pki.clone(),
            names: cfg.issuers(),
            extends_tokens: cfg.extend_tokens,
            max_seconds: cfg.max_token_expiration.and_then(|max| i64::try_from(max.as_secs()).ok()),
        }
    }
}

/// Serves `serviceaccounts/NAME/token`.
pub(crate) async fn request_token(call: &Call, issuer: &TokenIssuer) -> Result<Reply, Status> {
    let (body, content_type) = call.request.read_body().await?;
    let mut request = decode_as(&body, content_type, KIND)?;
    check_names(call, &request["metadata"])?;
    call.admit_unstored(call.name(), false, &mut request).await?;
    let view = call.store().fresh_view().await?;
    let account = object(&view, &call.key())?.ok_or_else(|| call.not_found())?;
    let uid = account["metadata"]["uid"].clone();
    check_uid(call, &request["metadata"]["uid"], &uid)?;
    let seconds = expiration_seconds(call, issuer, &request["spec"]["expirationSeconds"])?;
    let audiences = match request["spec"]["audiences"].as_array().filter(|a| !a.is_empty()) {
        Some(list) => Value::Array(list.clone()),
        None => json!(issuer.names),
    };
    let bound = bound_object(call, &view, &request["spec"]["boundObjectRef"])?;
    let now = jiff::Timestamp::now();
    let is_of_pod = bound.iter().any(|(kind, _)| *kind == "pod");
    let is_own = |audience: &Value| issuer.names.iter().any(|name| audience == name);
    let is_extended = issuer.extends_tokens
        && is_of_pod
        && seconds == WARN_ONLY_BOUND_TOKEN_SECONDS
        && audiences.as_array().is_some_and(|list| list.iter().all(is_own));
    let now_s = now.as_second();
    let max_seconds = issuer.max_seconds.unwrap_or(EXTENDED_EXPIRATION_SECONDS);
    let lifetime_s = if is_extended { EXTENDED_EXPIRATION_SECONDS.min(max_seconds) } else { seconds };
    let mut claims = claims(call, issuer, &account, &audiences, bound, now_s, lifetime_s);
    if is_extended {
        claims["kubernetes.io"]["warnafter"] = (now_s + seconds).into();
    }
    let token =
        issuer.pki.signer().sign(&claims.clone().into()).map_err(|_| Status::internal("signing failed"))?;
    let id = claims["jti"].as_str().unwrap_or_default();
    call.request
        .stage_results
        .context
        .notes
        .annotate("authentication.kubernetes.io/issued-credential-id", format!("JTI={id}"));
    let end = jiff::Timestamp::from_second(now.as_second() + seconds).unwrap_or(jiff::Timestamp::MAX);
    request["apiVersion"] = "authentication.k8s.io/v1".into();
    request["kind"] = "TokenRequest".into();
    request["metadata"] = json!({
        "name": call.name(), "namespace": call.namespace(), "uid": uid,
        "creationTimestamp": now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
    });
    request["spec"]["audiences"] = audiences;
    request["spec"]["expirationSeconds"] = seconds.into();
    request["status"] =
        json!({"token": token, "expirationTimestamp": end.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()});
    Ok(reply::value(StatusCode::CREATED, call.accept.without_table(), &request, call.pretty()))
}

/// Checks that name and namespace in the body, if present, are those of the path.
fn check_names(call: &Call, metadata: &Value) -> Result<(), Status> {
    for (field, expected, what) in [
        ("name", call.name(), "service account name"),
        ("namespace", call.namespace(), "service account namespace"),
    ] {
        let given = metadata[field].as_str().unwrap_or_default();
        if !given.is_empty() && given != expected {
            let why = format!("must match the {what} if specified");
            let error = api::FieldError::invalid(format!("metadata.{field}"), given, why);
            return Err(Status::invalid("authentication.k8s.io", "TokenRequest", call.name(), vec![error]));
        }
    }
    Ok(())
}

/// Checks that the requested uid is that of the account, not of another one with the same name.
fn check_uid(call: &Call, given: &Value, uid: &Value) -> Result<(), Status> {
    let given = given.as_str().unwrap_or_default();
    let uid = uid.as_str().unwrap_or_default();
    if given.is_empty() || given == uid {
        return Ok(());
    }
    let why = format!(
        "the UID in the token request ({given}) does not match the UID of the service account ({uid})"
    );
    Err(Status::conflict("authentication.k8s.io", "TokenRequest", call.name(), why))
}

/// Returns the token's lifetime in seconds. If it exceeds the configured limit it is shortened, with a warning.
fn expiration_seconds(call: &Call, issuer: &TokenIssuer, requested: &Value) -> Result<i64, Status> {
    let seconds = requested.as_i64().unwrap_or(DEFAULT_EXPIRATION_SECONDS);
    if !(MIN_EXPIRATION_SECONDS..=MAX_EXPIRATION_SECONDS).contains(&seconds) {
        let why = match seconds < MIN_EXPIRATION_SECONDS {
            true => "may not specify a duration less than 10 minutes",
            false => "may not specify a duration larger than 2^32 seconds",
        };
        let error = api::FieldError::invalid("spec.expirationSeconds", seconds, why);
        return Err(Status::invalid("authentication.k8s.io", "TokenRequest", "", vec![error]));
    }
    match issuer.max_seconds.filter(|max| seconds > *max) {
        None => Ok(seconds),
        Some(max) => {
            let warning = format!("requested expiration of {seconds} seconds shortened to {max} seconds");
            call.request.stage_results.context.notes.warn(warning);
            Ok(max)
        }
    }
}

fn object(view: &View, key: &str) -> Result<Option<Value>, Status> {
    Ok(view.get(key).map(|o| o.parse()).transpose()?)
}

fn reference(object: &Value) -> Value {
    json!({"name": object["metadata"]["name"], "uid": object["metadata"]["uid"]})
}

fn claims(
    call: &Call,
    issuer: &TokenIssuer,
    account: &Value,
    audiences: &Value,
    bound: Vec<(&'static str, Value)>,
    now: i64,
    seconds: i64,
) -> Value {
    let mut kubernetes_claims = json!({"namespace": call.namespace(), "serviceaccount": reference(account)});
    for (kind, object) in bound {
        kubernetes_claims[kind] = object;
    }
    json!({
        "aud": audiences,
        "exp": now + seconds,
        "iat": now,
        "iss": issuer.names[0],
        "jti": uuid::Uuid::new_v4().to_string(),
        "kubernetes.io": kubernetes_claims,
        "nbf": now,
        "sub": format!("system:serviceaccount:{}:{}", call.namespace(), call.name()),
    })
}

/// Returns the claims of the object that the token is bound to. A node only gets tokens for pods that run on it.
fn bound_object(call: &Call, view: &View, wanted: &Value) -> Result<Vec<(&'static str, Value)>, Status> {
    let node = call.user.node();
    let refused = |why: &str| Status::forbidden("", "serviceaccounts", call.name(), why);
    if wanted.is_null() {
        return match node {
            Some(_) => Err(refused("node requested token not bound to a pod")),
            None => Ok(Vec::new()),
        };
    }
    let kind = wanted["kind"].as_str().unwrap_or_default();
    let name = wanted["name"].as_str().unwrap_or_default();
    if node.is_some() && kind != "Pod" {
        return Err(refused("node requested token not bound to a pod"));
    }
    let version = wanted["apiVersion"].as_str().unwrap_or_default();
    let group = version.split_once('/').map_or("", |(group, _)| group);
    let (claim, plural, key) = match kind {
        kind if !group.is_empty() => {
            let why = format!("cannot bind token to object of type {version}, Kind={kind}");
            return Err(Status::bad_request(why));
        }
        "Pod" => ("pod", "pods", format!("/core/pods/{}/{name}", call.namespace())),
        "Secret" => ("secret", "secrets", format!("/core/secrets/{}/{name}", call.namespace())),
        "Node" => ("node", "nodes", format!("/core/nodes/{name}")),
        other => {
            let why = format!("cannot bind token to object of type {version}, Kind={other}");
            return Err(Status::bad_request(why));
        }
    };
    let found = object(view, &key)?.ok_or_else(|| Status::not_found("", plural, name))?;
    let uid = wanted["uid"].as_str().unwrap_or_default();
    if !uid.is_empty() && found["metadata"]["uid"] != uid {
        return Err(Status::conflict(
            "",
            plural,
            name,
            format!(
                "the UID in the bound object reference ({uid}) does not match the UID in record. The object might have been deleted and then recreated"
            ),
        ));
    }
    let mut claims = vec![(claim, reference(&found))];
    if kind == "Pod" {
        if found["spec"]["serviceAccountName"] != call.name() {
            return Err(Status::bad_request(format!(
                "cannot bind token for serviceaccount {:?} to pod running with different serviceaccount name.",
                call.name()
            )));
        }
        let on = found["spec"]["nodeName"].as_str().unwrap_or_default();
        if node.is_some_and(|n| n != on) {
            return Err(refused("node requested token bound to a pod scheduled on a different node"));
        }
        if !on.is_empty() {
            // The name is included even if the node does not exist.
            let node = object(view, &format!("/core/nodes/{on}"))?;
            claims.push(("node", node.map_or_else(|| json!({"name": on}), |node| reference(&node))));
        }
    }
    Ok(claims)
}
