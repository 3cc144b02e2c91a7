//! PodCertificateRequests of this node: their creation, and their watch.

use std::sync::{Arc, Weak};
use std::time::Duration;

use client::newer_kinds::PodCertificateRequest;
use client::{Api, Cache};
use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1beta1::PodCertificateRequestSpec;
use k8s_openapi::api::core::v1::{Node, Pod, PodCertificateProjection, ServiceAccount};
use kube::api::{ObjectMeta, PostParams};
use kube::{Resource, ResourceExt};
use parking_lot::Mutex;
use pki::new_keys::{self, NewKey};
use tokio::sync::{Semaphore, watch};

use super::state::Pending;
use crate::common::blocking;
use crate::pod::spec;

/// Time limit for the API calls that create one request.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Creates and watches the requests of all pods of the node.
pub struct CertificateRequests {
    client: kube::Client,
    node_name: String,
    node: watch::Receiver<Option<Arc<Node>>>,
    cache: Mutex<Weak<Cache<PodCertificateRequest>>>,
    /// Limits the generation of RSA keys to one core.
    slow_keys: Arc<Semaphore>,
}

impl CertificateRequests {
    pub fn new(
        client: &kube::Client,
        node_name: &str,
        node: watch::Receiver<Option<Arc<Node>>>,
    ) -> Arc<Self> {
        Arc::new(CertificateRequests {
            client: client.clone(),
            node_name: node_name.to_owned(),
            node,
            cache: Mutex::default(),
            slow_keys: Arc::new(Semaphore::new(1)),
        })
    }

    /// Returns the node's requests. They are watched only while a pod holds the cache.
    pub(super) fn watch(&self) -> Arc<Cache<PodCertificateRequest>> {
        let mut shared = self.cache.lock();
        shared.upgrade().unwrap_or_else(|| {
            let builder = Cache::builder(Api::all(self.client.clone())).consistent();
            let cache = Arc::new(builder.fields(&format!("spec.nodeName={}", self.node_name)).start());
            *shared = Arc::downgrade(&cache);
            cache
        })
    }

    /// Generates a key on a thread of its own.
    pub(super) async fn generate_key(&self, key_type: &str) -> Result<NewKey, String> {
        let permit = if new_keys::is_slow(key_type) {
            self.slow_keys.clone().acquire_owned().await.ok()
        } else {
            None
        };
        let key_type = key_type.to_owned();
        let generate = move || {
            // The thread outlives a cancelled caller.
            let _permit = permit;
            new_keys::generate(&key_type).map_err(std::io::Error::other)
        };
        blocking::run_apart(generate)
            .await
            .flatten()
            .map_err(|error| format!("while generating keypair: {error}"))
    }

    /// Creates a request for a certificate of `key`.
    pub(super) async fn create(
        &self,
        pod: &Pod,
        source: &PodCertificateProjection,
        key: &NewKey,
    ) -> Result<Pending, String> {
        let created = tokio::time::timeout(TIMEOUT, self.send(pod, source, key)).await;
        let created = created.map_err(|_| "while creating PodCertificateRequest: timed out".to_owned())??;
        Ok(Pending {
            name: created.name_any(),
            key: key.private_key.clone(),
            revision: created.resource_version().and_then(|text| text.parse().ok()).unwrap_or(u64::MAX),
            created_at: Timestamp::now(),
        })
    }

    async fn send(
        &self,
        pod: &Pod,
        source: &PodCertificateProjection,
        key: &NewKey,
    ) -> Result<PodCertificateRequest, String> {
        let node_uid = self.node.borrow().as_ref().and_then(|node| node.uid());
        let node_uid = node_uid.ok_or("the node is not registered yet")?;
        let name = spec::spec(pod).service_account_name.as_deref().filter(|name| !name.is_empty());
        let accounts: Api<ServiceAccount> = Api::namespaced(self.client.clone(), spec::namespace(pod));
        let account = accounts.get(name.unwrap_or("default")).await;
        let account = account.map_err(|error| format!("while fetching service account: {error}"))?;
        let request = PodCertificateRequest {
            metadata: ObjectMeta {
                generate_name: Some("req-".to_owned()),
                namespace: pod.namespace(),
                owner_references: pod.owner_ref(&()).map(|owner| vec![owner]),
                ..ObjectMeta::default()
            },
            spec: PodCertificateRequestSpec {
                signer_name: source.signer_name.clone(),
                pod_name: spec::name(pod).to_owned(),
                pod_uid: spec::uid(pod).to_owned(),
                service_account_name: account.name_any(),
                service_account_uid: account.uid().unwrap_or_default(),
                node_name: self.node_name.clone(),
                node_uid,
                max_expiration_seconds: source.max_expiration_seconds,
                stub_pkc_s10_request: ByteString(key.request.clone()),
                unverified_user_annotations: source.user_annotations.clone(),
                ..PodCertificateRequestSpec::default()
            },
            ..PodCertificateRequest::default()
        };
        let requests = Api::namespaced(self.client.clone(), spec::namespace(pod));
        let created = requests.create(&PostParams::default(), &request).await;
        created.map_err(|error| format!("while creating PodCertificateRequest: {error}"))
    }
}
