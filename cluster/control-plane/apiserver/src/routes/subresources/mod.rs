//! Requests that do not simply read or write an object: bindings, evictions, tokens, reviews.

mod access_review;
mod binding;
mod eviction;
mod rules_review;
mod token_request;
mod token_review;

pub(crate) use binding::bind_pod;
pub(crate) use eviction::evict;
pub(crate) use token_request::{TokenIssuer, request_token};

use std::sync::Arc;

use api::Status;
use api::json::{Value, json};
use api::writes::steps::decode;
use http::StatusCode;

use crate::authn::Authn;
use crate::authz::Authorizers;
use crate::reply::{self, Reply};
use crate::verbs::Call;

/// Serves resources without stored objects.
pub(crate) async fn virtual_resource(
    call: &Call,
    authn: &Arc<Authn>,
    authorizers: &Authorizers,
) -> Result<Reply, Status> {
    if call.resource.kind == "ComponentStatus" {
        return component_statuses(call);
    }
    if call.resource.kind == "Binding" {
        return bind_pod(call).await;
    }
    let (body, content_type) = call.request.read_body().await?;
    let mut object = decode(&body, content_type, &call.resource, call.field_validation()?)?.object;
    let name = object["metadata"]["name"].as_str().unwrap_or_default().to_owned();
    call.admit_unstored(&name, false, &mut object).await?;
    let status = match call.resource.kind.as_str() {
        "TokenReview" => token_review::review_token(authn, &object).await?,
        "SelfSubjectReview" => json!({"userInfo": call.user}),
        "SubjectAccessReview" | "LocalSubjectAccessReview" => {
            access_review::subject_access_review(call, authorizers, &object).await?
        }
        "SelfSubjectAccessReview" => {
            access_review::self_subject_access_review(call, authorizers, &object).await?
        }
        "SelfSubjectRulesReview" => rules_review::self_subject_rules_review(call, authorizers, &object)?,
        _ => return Err(Status::method_not_allowed(&call.resource.group, &call.resource.plural, "")),
    };
    object["status"] = status;
    if object["metadata"].is_null() {
        object["metadata"] = json!({});
    }
    Ok(reply::value(StatusCode::CREATED, call.accept.without_table(), &object, call.pretty()))
}

/// Serves the deprecated ComponentStatus. All components run in this server, so they are healthy if it responds.
fn component_statuses(call: &Call) -> Result<Reply, Status> {
    let item = |name: &str| {
        json!({
            "kind": "ComponentStatus", "apiVersion": "v1", "metadata": {"name": name},
            "conditions": [{"type": "Healthy", "status": "True", "message": "ok"}],
        })
    };
    let names = ["scheduler", "controller-manager", "etcd-0"];
    if !call.name().is_empty() && call.request.info.verb == "get" {
        let name = names.iter().find(|n| **n == call.name()).ok_or_else(|| call.not_found())?;
        return call.value_reply(StatusCode::OK, item(name));
    }
    let items: Vec<Value> = names.iter().map(|n| item(n)).collect();
    call.list_reply(json!({}), items)
}
