//! The key that signs service account tokens. Tokens of another key are renewed early: a rotation may remove it at any time.

use api::well_known::SIGNING_KEY_ANNOTATION;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use client::{Api, Cache};
use futures::StreamExt;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt;
use tokio::sync::watch;

/// Namespace and name of the ConfigMap on which the controllers publish the key's ID.
const CONFIG_MAP: (&str, &str) = ("kube-system", "kube-root-ca.crt");
const MIN_RETRY: SignedDuration = SignedDuration::from_secs(1);

#[derive(Clone, Debug)]
pub struct SigningKey {
    id: String,
    /// Time at which this node has received it.
    since: Timestamp,
}

impl SigningKey {
    /// Follows the published key while a receiver exists.
    pub fn follow(client: &kube::Client) -> watch::Receiver<Option<SigningKey>> {
        let (namespace, name) = CONFIG_MAP;
        let maps = Cache::<ConfigMap>::builder(Api::namespaced(client.clone(), namespace));
        let maps = maps.named(name).start();
        let (sender, receiver) = watch::channel(None::<SigningKey>);
        tokio::spawn(async move {
            let mut changes = maps.changes().take_until(Box::pin(sender.closed()));
            while changes.next().await.is_some() {
                let id = maps
                    .get(namespace, name)
                    .and_then(|map| map.annotations().get(SIGNING_KEY_ANNOTATION).cloned());
                if let Some(id) = id.filter(|id| sender.borrow().as_ref().is_none_or(|key| key.id != *id)) {
                    sender.send_replace(Some(SigningKey { id, since: Timestamp::now() }));
                }
            }
        });
        receiver
    }

    /// Returns the time at which a token is requested again, if it has another key. The delay doubles with each attempt: a
    /// server may sign with the old key for a moment longer, and the published ID may be outdated.
    pub fn replace_at(&self, token: &str, requested_at: Timestamp) -> Option<Timestamp> {
        key_id(token).filter(|id| *id != self.id)?;
        if requested_at < self.since {
            return Some(self.since);
        }
        Some(requested_at + requested_at.duration_since(self.since).max(MIN_RETRY))
    }
}

/// Returns `kid` of a JSON web token's header.
fn key_id(token: &str) -> Option<String> {
    let header = URL_SAFE_NO_PAD.decode(token.split('.').next()?).ok()?;
    Some(serde_json::from_slice::<serde_json::Value>(&header).ok()?["kid"].as_str()?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_of_another_key_are_replaced_at_once_and_then_ever_more_slowly() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let token = |id: &str| format!("{}.e30.c2ln", URL_SAFE_NO_PAD.encode(format!(r#"{{"kid":"{id}"}}"#)));
        let key = SigningKey { id: "new".into(), since: at(100) };
        for (token, requested_at, expected) in [
            (token("old"), 50, Some(100)),
            (token("old"), 100, Some(101)),
            (token("old"), 164, Some(228)),
            (token("new"), 50, None),
            ("opaque".into(), 50, None),
        ] {
            assert_eq!(key.replace_at(&token, at(requested_at)), expected.map(at), "{token} {requested_at}");
        }
    }
}
