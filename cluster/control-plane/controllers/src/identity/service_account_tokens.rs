//! Tokens in Secrets of type `kubernetes.io/service-account-token`: fills in the token, the CAs and the namespace, and
//! deletes the Secrets together with their service account.

use crate::{
    common::{
        api_errors::ignore_not_found,
        objects::{api_in, name, uid, uid_precondition},
    },
    context::ControllerContext,
    controller::{Controller, changed_keys, mapped_keys, run_controller},
    key_changes::on_key_change,
};
use api::accessors::Annotated;
use api::well_known::LEGACY_TOKEN_ISSUER;
use client::{Api, ObjectKey};
use k8s_openapi::{
    ByteString,
    api::core::v1::{Secret, ServiceAccount},
};
use kube::api::PostParams;
use pki::Pki;
use serde_json::json;
use std::{sync::Arc, time::Duration};

const ACCOUNT_NAME: &str = "kubernetes.io/service-account.name";
const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";

pub(crate) async fn run(context: ControllerContext, pki: Pki) {
    let caches = &context.caches;
    let secrets = caches.account_secrets.clone();
    // A Secret may be created before its account, or outlive it.
    let accounts = mapped_keys(&caches.service_accounts, move |change| {
        let is_relevant = change.old.is_some() != change.new.is_some();
        let found = if is_relevant { secrets.list_in(&change.key.namespace) } else { Vec::new() };
        found.iter().map(|secret| ObjectKey::from_object(&**secret)).collect::<Vec<_>>()
    });
    let secrets = caches.account_secrets.clone();
    let rotations = on_key_change(&pki, move || {
        secrets.list().iter().map(|secret| ObjectKey::from_object(&**secret)).collect()
    });
    let sources = vec![changed_keys(&caches.account_secrets), accounts, rotations];
    run_controller(context.clone(), TokenController { context, pki }, sources).await;
}

struct TokenController {
    context: ControllerContext,
    pki: Pki,
}

impl Controller for TokenController {
    fn name(&self) -> &'static str {
        "serviceaccount-token"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let Some(secret) = self.context.caches.account_secrets.get(&key.namespace, &key.name) else {
            return Ok(None);
        };
        if secret.metadata.deletion_timestamp.is_some() {
            return Ok(None);
        }
        let api: Api<Secret> = api_in(&self.context.client, &key.namespace);
        let Some(account) = self.account_of(&secret, &key.namespace).await? else {
            ignore_not_found(api.delete(&key.name, &uid_precondition(&secret.metadata)).await)?;
            tracing::info!(secret = %key, "deleted a Secret with its service account");
            return Ok(None);
        };
        let Some(mut next) = completed(&secret, &account, &self.pki.ca_pem()) else { return Ok(None) };
        let data = next.data.get_or_insert_default();
        if !has_token(&secret) {
            let token = self.pki.signer().sign(&claims(&account, key));
            let token = token.map_err(|error| kube::Error::Service(error.to_string().into()))?;
            data.insert("token".to_owned(), ByteString(token.into_bytes()));
        }
        ignore_not_found(api.replace(&key.name, &PostParams::default(), &next).await)?;
        Ok(None)
    }
}

impl TokenController {
    /// Returns the account that the Secret refers to, unless it was deleted or recreated.
    async fn account_of(
        &self,
        secret: &Secret,
        namespace: &str,
    ) -> Result<Option<Arc<ServiceAccount>>, kube::Error> {
        let account = secret.metadata.annotation(ACCOUNT_NAME).unwrap_or_default();
        if account.is_empty() {
            return Ok(None);
        }
        let cached = self.context.caches.service_accounts.get(namespace, account);
        if let Some(cached) = cached.filter(|account| refers_to(secret, account)) {
            return Ok(Some(cached));
        }
        // The account may have been created a moment ago.
        let api: Api<ServiceAccount> = api_in(&self.context.client, namespace);
        let current = api.get_opt(account).await?;
        Ok(current.filter(|account| refers_to(secret, account)).map(Arc::new))
    }
}

/// Returns whether the account is the one for which the Secret was created, not a later one of the same name.
fn refers_to(secret: &Secret, account: &ServiceAccount) -> bool {
    let expected = secret.metadata.annotation(ACCOUNT_UID).unwrap_or_default();
    expected.is_empty() || expected == uid(&account.metadata)
}

fn has_token(secret: &Secret) -> bool {
    secret.data.iter().flatten().any(|(field, value)| field == "token" && !value.0.is_empty())
}

/// Returns the Secret with everything but the token; `None` if it is complete, including a token.
fn completed(secret: &Secret, account: &ServiceAccount, ca_pem: &str) -> Option<Secret> {
    let mut next = secret.clone();
    let annotations = next.metadata.annotations.get_or_insert_default();
    annotations.insert(ACCOUNT_UID.to_owned(), uid(&account.metadata).to_owned());
    let data = next.data.get_or_insert_default();
    data.insert("ca.crt".to_owned(), ByteString(ca_pem.as_bytes().to_vec()));
    let namespace = account.metadata.namespace.as_deref().unwrap_or_default();
    if data.get("namespace").is_none_or(|given| given.0.is_empty()) {
        data.insert("namespace".to_owned(), ByteString(namespace.as_bytes().to_vec()));
    }
    (next != *secret || !has_token(secret)).then_some(next)
}

fn claims(account: &ServiceAccount, secret: &ObjectKey) -> serde_json::Value {
    let namespace = &secret.namespace;
    let account_name = name(&account.metadata);
    json!({
        "iss": LEGACY_TOKEN_ISSUER,
        "sub": format!("system:serviceaccount:{namespace}:{account_name}"),
        "kubernetes.io/serviceaccount/namespace": &**namespace,
        "kubernetes.io/serviceaccount/secret.name": &*secret.name,
        "kubernetes.io/serviceaccount/service-account.name": account_name,
        "kubernetes.io/serviceaccount/service-account.uid": uid(&account.metadata),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::object;

    #[test]
    fn a_secret_is_completed_for_the_account_that_it_was_created_for() {
        let account: ServiceAccount =
            object(json!({"metadata": {"name": "builder", "namespace": "ns", "uid": "u1"}}));
        let mut secret: Secret = object(json!({"metadata": {"annotations": {ACCOUNT_NAME: "builder"}}}));
        assert!(refers_to(&secret, &account));
        secret = completed(&secret, &account, "CA").expect("it has no data");
        assert!(completed(&secret, &account, "CA").is_some(), "it has no token");
        secret.data.get_or_insert_default().insert("token".to_owned(), ByteString(b"x".to_vec()));
        assert_eq!(completed(&secret, &account, "CA"), None);
        secret.data.get_or_insert_default().insert("namespace".to_owned(), ByteString(b"other".to_vec()));
        assert_eq!(completed(&secret, &account, "CA"), None, "a given namespace stays");
        let rotated = completed(&secret, &account, "CA2").expect("another CA");
        assert_eq!(rotated.data.unwrap()["ca.crt"].0, b"CA2");
        let recreated = object(json!({"metadata": {"name": "builder", "namespace": "ns", "uid": "u2"}}));
        assert!(!refers_to(&secret, &recreated));
    }
}
