//! The ConfigMap `kube-public/cluster-info`, which lets a client with nothing but a bootstrap token verify the cluster
//! (kubeadm's discovery). It is readable without authentication. Its kubeconfig contains the server's address and the
//! CAs. For each token with `usage-bootstrap-signing` it has a signature of the kubeconfig, made with the token's
//! secret.
//!
//! It is created once, with the role and the binding that make it public. Users may delete it or the binding, or change
//! the address in the kubeconfig: such changes are kept. Only signatures and CAs are kept up to date.

use crate::{
    caches::CLUSTER_INFO,
    common::{
        api_errors::has_status_code,
        bootstrap_tokens::{expiration, field},
        objects::{api_in, name},
    },
    context::ControllerContext,
    controller::{Controller, mapped_keys, run_controller},
    key_changes::on_key_change,
};
use api::well_known::BOOTSTRAP_TOKEN_TYPE;
use base64::{
    Engine,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use client::{Api, ObjectKey};
use futures::StreamExt;
use jiff::Timestamp;
use k8s_openapi::{
    NamespaceResourceScope,
    api::{
        core::v1::{ConfigMap, Secret},
        rbac::v1::{PolicyRule, Role, RoleBinding, RoleRef, Subject},
    },
};
use kube::{
    Resource,
    api::{ObjectMeta, PostParams},
};
use pki::{Pki, TOKEN_SECRET_PREFIX};
use ring::hmac;
use serde::{Serialize, de::DeserializeOwned};
use std::{collections::BTreeMap, fmt::Debug, time::Duration};

const NAMESPACE: &str = "kube-public";
/// Name of the role and its binding, as in kubeadm.
const ROLE: &str = "kubeadm:bootstrap-signer-clusterinfo";
const KUBECONFIG: &str = "kubeconfig";
/// Prefix of the signatures' fields, followed by the token's ID.
const SIGNATURE: &str = "jws-kubeconfig-";
/// Prefix of the kubeconfig's line with the CAs.
const CAS: &str = "certificate-authority-data: ";

type Fields = BTreeMap<String, String>;

/// `advertised` is the address (`HOST:PORT`) of the API in the kubeconfig.
pub(crate) async fn run(context: ControllerContext, pki: Pki, advertised: String) {
    let key = || ObjectKey::new(NAMESPACE, CLUSTER_INFO);
    let sources = vec![
        futures::stream::iter([key()]).boxed(),
        mapped_keys(&context.caches.cluster_info, move |_| Some(key())),
        mapped_keys(&context.caches.bootstrap_tokens, move |_| Some(key())),
        on_key_change(&pki, move || vec![key()]),
    ];
    run_controller(context.clone(), BootstrapSigner { context, pki, advertised }, sources).await;
}

struct BootstrapSigner {
    context: ControllerContext,
    pki: Pki,
    advertised: String,
}

impl Controller for BootstrapSigner {
    fn name(&self) -> &'static str {
        "bootstrap_signer_queue"
    }

    async fn reconcile(&self, _: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let caches = &self.context.caches;
        let now = Timestamp::now();
        let tokens = caches.bootstrap_tokens.list();
        let tokens: Fields = tokens.iter().filter_map(|token| signing_token(token, now)).collect();
        let ca_pem = self.pki.ca_pem();
        let roles: Api<Role> = api_in(&self.context.client, NAMESPACE);
        if roles.get_opt(ROLE).await?.is_none() {
            self.create(&ca_pem, &tokens).await?;
            return Ok(None);
        }
        let Some(map) = caches.cluster_info.get(NAMESPACE, CLUSTER_INFO) else { return Ok(None) };
        if let Some(data) = map.data.as_ref().and_then(|data| revised(data, &ca_pem, &tokens)) {
            let next = ConfigMap { data: Some(data), ..(*map).clone() };
            let maps: Api<ConfigMap> = api_in(&self.context.client, NAMESPACE);
            maps.replace(CLUSTER_INFO, &PostParams::default(), &next).await?;
        }
        Ok(None)
    }
}

impl BootstrapSigner {
    async fn create(&self, ca_pem: &str, tokens: &Fields) -> Result<(), kube::Error> {
        let client = &self.context.client;
        let unsigned = Fields::from([(KUBECONFIG.to_owned(), kubeconfig(&self.advertised, ca_pem))]);
        let data = revised(&unsigned, ca_pem, tokens).unwrap_or(unsigned);
        let map = ConfigMap { metadata: metadata(CLUSTER_INFO), data: Some(data), ..ConfigMap::default() };
        create_if_absent(client, &map).await?;
        create_if_absent(client, &binding()).await?;
        // The role is created last: its existence shows that the other objects were created once.
        create_if_absent(client, &role()).await
    }
}

async fn create_if_absent<K>(client: &kube::Client, object: &K) -> Result<(), kube::Error>
where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>,
    K: Clone + Debug + Serialize + DeserializeOwned,
{
    let api: Api<K> = api_in(client, NAMESPACE);
    match api.create(&PostParams::default(), object).await {
        Err(error) if !has_status_code(&error, 409) => Err(error),
        _ => Ok(()),
    }
}

fn metadata(name: &str) -> ObjectMeta {
    ObjectMeta { name: Some(name.to_owned()), namespace: Some(NAMESPACE.to_owned()), ..ObjectMeta::default() }
}

fn role() -> Role {
    let rule = PolicyRule {
        verbs: vec!["get".to_owned()],
        api_groups: Some(vec![String::new()]),
        resources: Some(vec!["configmaps".to_owned()]),
        resource_names: Some(vec![CLUSTER_INFO.to_owned()]),
        ..PolicyRule::default()
    };
    Role { metadata: metadata(ROLE), rules: Some(vec![rule]) }
}

fn binding() -> RoleBinding {
    let group = "rbac.authorization.k8s.io".to_owned();
    let subject = Subject {
        api_group: Some(group.clone()),
        kind: "User".to_owned(),
        name: "system:anonymous".to_owned(),
        ..Subject::default()
    };
    RoleBinding {
        metadata: metadata(ROLE),
        role_ref: RoleRef { api_group: Some(group), kind: "Role".to_owned(), name: ROLE.to_owned() },
        subjects: Some(vec![subject]),
    }
}

/// Returns a kubeconfig without users, with one unnamed cluster, as kubeadm writes it.
fn kubeconfig(address: &str, ca_pem: &str) -> String {
    format!(
        "apiVersion: v1\nclusters:\n- cluster:\n    {CAS}{}\n    server: https://{address}\n  name: \"\"\n\
         contexts: null\ncurrent-context: \"\"\nkind: Config\npreferences: {{}}\nusers: null\n",
        STANDARD.encode(ca_pem)
    )
}

/// Returns the data with the current CAs and a signature per token; `None` if nothing changes.
fn revised(data: &Fields, ca_pem: &str, tokens: &Fields) -> Option<Fields> {
    let kubeconfig = with_cas(data.get(KUBECONFIG)?, ca_pem);
    let mut next = data.clone();
    next.retain(|field, _| !field.starts_with(SIGNATURE));
    for (id, secret) in tokens {
        next.insert(format!("{SIGNATURE}{id}"), signature(&kubeconfig, id, secret));
    }
    next.insert(KUBECONFIG.to_owned(), kubeconfig);
    (*data != next).then_some(next)
}

/// Replaces the CAs in a kubeconfig and keeps all other changes that users made.
fn with_cas(kubeconfig: &str, ca_pem: &str) -> String {
    let Some((before, rest)) = kubeconfig.split_once(CAS) else { return kubeconfig.to_owned() };
    let after = rest.find('\n').map_or("", |end| &rest[end..]);
    format!("{before}{CAS}{}{after}", STANDARD.encode(ca_pem))
}

/// Returns a detached JSON Web Signature (RFC 7515, appendix F): HMAC-SHA256 with the token's secret.
fn signature(content: &str, id: &str, secret: &str) -> String {
    let header = URL_SAFE_NO_PAD.encode(format!(r#"{{"alg":"HS256","kid":"{id}"}}"#));
    let signed = format!("{header}.{}", URL_SAFE_NO_PAD.encode(content));
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    format!("{header}..{}", URL_SAFE_NO_PAD.encode(hmac::sign(&key, signed.as_bytes())))
}

/// Returns ID and secret of a valid token that signs.
fn signing_token(token: &Secret, now: Timestamp) -> Option<(String, String)> {
    let text = |name: &str| field(token, name).filter(|text| !text.is_empty());
    let id = text("token-id")?;
    let secret = text("token-secret")?;
    let signs = text("usage-bootstrap-signing")? == "true";
    let is_valid = token.type_.as_deref() == Some(BOOTSTRAP_TOKEN_TYPE)
        && token.metadata.deletion_timestamp.is_none()
        && name(&token.metadata) == format!("{TOKEN_SECRET_PREFIX}{id}")
        && expiration(token).is_none_or(|end| end > now);
    (signs && is_valid).then(|| (id.to_owned(), secret.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::object;
    use serde_json::{Value, json};

    fn tokens(list: &[(&str, &str)]) -> Fields {
        list.iter().map(|(id, secret)| ((*id).to_owned(), (*secret).to_owned())).collect()
    }

    #[test]
    fn signatures_are_those_of_kubernetes() {
        // Computed with an independent implementation.
        let expected =
            "eyJhbGciOiJIUzI1NiIsImtpZCI6ImFiY2RlZiJ9..K1chermAQEq0rdqy-ehj0VDfmA_ytv8Wzh9g26FldrE";
        assert_eq!(signature("apiVersion: v1\n", "abcdef", "0123456789abcdef"), expected);
    }

    #[test]
    fn signatures_follow_tokens_and_cas_and_other_changes_are_kept() {
        let first = Fields::from([(KUBECONFIG.to_owned(), kubeconfig("10.0.0.1:6443", "old"))]);
        assert_eq!(revised(&first, "old", &tokens(&[])), None);
        let signed = revised(&first, "old", &tokens(&[("abcdef", "x"), ("ghijkl", "y")])).unwrap();
        assert_eq!(signed.len(), 3);
        assert_eq!(revised(&signed, "old", &tokens(&[("abcdef", "x"), ("ghijkl", "y")])), None);
        let mut changed = signed.clone();
        let text = changed[KUBECONFIG].replace("10.0.0.1:6443", "k8s.example.com");
        changed.insert(KUBECONFIG.to_owned(), text);
        changed.insert("note".to_owned(), "mine".to_owned());
        let next = revised(&changed, "new", &tokens(&[("abcdef", "x")])).unwrap();
        let text = &next[KUBECONFIG];
        assert!(
            text.contains("https://k8s.example.com\n") && text.contains(&STANDARD.encode("new")),
            "{text}"
        );
        assert!(next["note"] == "mine" && !next.contains_key("jws-kubeconfig-ghijkl"));
        assert_ne!(next["jws-kubeconfig-abcdef"], signed["jws-kubeconfig-abcdef"]);
    }

    #[test]
    fn only_valid_signing_tokens_sign() {
        let token = |edit: fn(&mut Value)| {
            let text = |text: &str| STANDARD.encode(text);
            let mut secret = json!({
                "type": "bootstrap.kubernetes.io/token", "metadata": {"name": "bootstrap-token-abcdef"},
                "data": {
                    "token-id": text("abcdef"), "token-secret": text("0123456789abcdef"),
                    "usage-bootstrap-signing": text("true"), "expiration": text("2026-01-02T00:00:00Z"),
                },
            });
            edit(&mut secret);
            signing_token(&object(secret), "2026-01-01T00:00:00Z".parse().unwrap())
        };
        assert_eq!(token(|_| {}), Some(("abcdef".to_owned(), "0123456789abcdef".to_owned())));
        let refused: [fn(&mut Value); 5] = [
            |s| s["type"] = "Opaque".into(),
            |s| s["metadata"]["name"] = "bootstrap-token-ghijkl".into(),
            |s| s["data"]["usage-bootstrap-signing"] = STANDARD.encode("false").into(),
            |s| s["data"]["expiration"] = STANDARD.encode("2025-12-31T00:00:00Z").into(),
            |s| drop(s["data"].as_object_mut().unwrap().remove("token-secret")),
        ];
        for edit in refused {
            assert_eq!(token(edit), None);
        }
    }
}
