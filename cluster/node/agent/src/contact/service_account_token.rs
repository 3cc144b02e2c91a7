//! Requests service account tokens bound to a pod.

use client::Api;
use k8s_openapi::api::authentication::v1::{
    BoundObjectReference, TokenRequest, TokenRequestSpec, TokenRequestStatus,
};
use k8s_openapi::api::core::v1::{Pod, ServiceAccount};
use kube::api::{ObjectMeta, PostParams};

use crate::contact::offline::RequestFailure;
use crate::pod::spec;

/// Error of a token request.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    #[error("{0}")]
    Api(#[from] kube::Error),
    #[error("the API server returned no token")]
    Empty,
}

impl RequestFailure for TokenError {
    fn api_error(&self) -> Option<&kube::Error> {
        if let TokenError::Api(error) = self { Some(error) } else { None }
    }
}

/// Properties of a requested token.
#[derive(Clone, Copy, Debug, Default)]
pub struct TokenOptions<'a> {
    /// Issue a token only if the service account has this uid.
    pub account_uid: Option<&'a str>,
    /// Empty: the cluster's API server.
    pub audience: &'a str,
    /// Lifetime in seconds. `None`: the server's default.
    pub expiration_s: Option<i64>,
}

/// Requests a token of the pod's service account.
pub async fn request(
    client: &kube::Client,
    pod: &Pod,
    options: TokenOptions<'_>,
) -> Result<TokenRequestStatus, TokenError> {
    let account = spec::spec(pod).service_account_name.as_deref().filter(|name| !name.is_empty());
    let request = TokenRequest {
        metadata: ObjectMeta { uid: options.account_uid.map(str::to_owned), ..ObjectMeta::default() },
        spec: Some(TokenRequestSpec {
            audiences: Some(options.audience).filter(|a| !a.is_empty()).map(|a| vec![a.to_owned()]),
            expiration_seconds: options.expiration_s,
            bound_object_ref: Some(BoundObjectReference {
                api_version: Some("v1".into()),
                kind: Some("Pod".into()),
                name: pod.metadata.name.clone(),
                uid: pod.metadata.uid.clone(),
            }),
        }),
        ..TokenRequest::default()
    };
    let api: Api<ServiceAccount> = Api::namespaced(client.clone(), spec::namespace(pod));
    let account = account.unwrap_or("default");
    let response: TokenRequest =
        api.create_subresource("token", account, &PostParams::default(), &request).await?;
    let has_token = |status: &TokenRequestStatus| status.token.as_ref().is_some_and(|t| !t.is_empty());
    response.status.filter(has_token).ok_or(TokenError::Empty)
}
