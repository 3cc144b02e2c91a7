//! Delays a new pod until its NetworkPolicies are in force.

use std::sync::Arc;
use std::time::Duration;

use client::{Api, Cache, Cacheable};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::api::ListParams;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::timeout;

use super::cluster_watches::ClusterWatches;
use crate::NetworkError;
use crate::kernel::netlink::RequestError;
use crate::pod_network::identity::revision;

/// Time after which a pod starts with the last known policies, because no server answers.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);
/// Time for which a pod waits for the cache of policies. After that the agent tries again.
const CACHE_TIMEOUT: Duration = Duration::from_secs(10);

/// Request to apply the current policies and leases.
pub struct SyncRequest {
    /// Uid of a pod that is not connected yet.
    pub new_pod: Option<String>,
    pub done: oneshot::Sender<Result<(), Arc<RequestError>>>,
}

/// Handle of the policy controller.
pub struct PolicyGate {
    pub(super) client: kube::Client,
    pub(super) policies: Cache<NetworkPolicy>,
    pub(super) cluster: Arc<ClusterWatches>,
    pub(super) requests: mpsc::Sender<SyncRequest>,
    pub(super) released: Arc<Notify>,
}

impl PolicyGate {
    /// Returns when the policies for a pod with a lease are in force, including all that were created before this call.
    /// `is_new`: the pod has no link yet.
    pub async fn enforce(&self, namespace: &str, uid: &str, is_new: bool) -> Result<(), NetworkError> {
        // A connected pod has its rules already, and must not depend on a server.
        if is_new {
            let own = catch_up(Api::namespaced(self.client.clone(), namespace), &self.policies);
            tokio::try_join!(own, self.catch_up_with_cluster())?;
        }
        let has_cluster_policies = self.cluster.installed().iter().any(|kind| !kind.policies.is_empty());
        if self.policies.is_empty() && !has_cluster_policies {
            return Ok(());
        }
        let (done, result) = oneshot::channel();
        let request = SyncRequest { new_pod: is_new.then(|| uid.to_owned()), done };
        self.requests.send(request).await.map_err(|_| NetworkError::ShuttingDown)?;
        match result.await.map_err(|_| NetworkError::ShuttingDown)? {
            Err(error)
                if is_new && (has_cluster_policies || !self.policies.list_in(namespace).is_empty()) =>
            {
                Err(NetworkError::Policy(error))
            }
            // The controller has logged the error, and tries again.
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Removes the rules of released leases soon.
    pub fn lease_released(&self) {
        self.released.notify_one();
    }

    async fn catch_up_with_cluster(&self) -> Result<(), NetworkError> {
        if timeout(CACHE_TIMEOUT, self.cluster.definitions_synced()).await.is_err() {
            tracing::warn!(
                "starting a pod without cluster-wide policies: no server has ever sent their definitions"
            );
        }
        let kinds = self.cluster.installed();
        let all = kinds
            .iter()
            .map(|kind| catch_up(Api::all_with(self.client.clone(), &kind.resource), &kind.policies));
        futures::future::try_join_all(all).await.map(drop)
    }
}

/// Waits until the cache has the policies that `api` lists: a pod may arrive before a policy that was created earlier,
/// since they have separate watches.
async fn catch_up<K: Cacheable>(api: Api<K>, cache: &Cache<K>) -> Result<(), NetworkError> {
    let resource = api.resource_url();
    let needed = match timeout(LIST_TIMEOUT, api.list_metadata(&ListParams::default())).await {
        Ok(Ok(list)) => list.iter().map(|policy| revision(&policy.metadata)).max().unwrap_or(0),
        Ok(Err(kube::Error::Api(status))) if status.code == 403 => {
            tracing::warn!(
                resource,
                "starting a pod with the last known NetworkPolicies: this node may not list them. Upgrade the servers"
            );
            0
        }
        // A server answers, but cannot read a policy, as without its encryption key.
        Ok(Err(kube::Error::Api(status))) if status.code == 500 => {
            return Err(NetworkError::PoliciesUnreadable(status.message));
        }
        // Any complete list will do, also the copy on disk. A node that has none has never enforced a policy, as after an
        // upgrade: its pods must come back from a reboot without a server.
        Ok(Err(_)) | Err(_) => {
            if timeout(CACHE_TIMEOUT, cache.synced()).await.is_err() {
                tracing::warn!(
                    resource,
                    "starting a pod without NetworkPolicies: no server has ever sent them"
                );
            }
            0
        }
    };
    timeout(CACHE_TIMEOUT, cache.reached(needed)).await.map_err(|_| NetworkError::PoliciesNotReceived)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pod_starts_without_a_server_but_not_without_a_policy_that_is_unreadable() {
        for (code, starts) in [(503, true), (500, false)] {
            let status =
                serde_json::json!({"status": "Failure", "code": code, "message": "no key"}).to_string();
            let respond = async move || (http::StatusCode::from_u16(code).unwrap(), status);
            let client = kube::Client::new(axum::Router::new().fallback(respond), "default");
            let api = Api::<NetworkPolicy>::all(client);
            let cache = Cache::builder(api.clone()).start();
            assert_eq!(catch_up(api, &cache).await.is_ok(), starts, "{code}");
        }
    }
}
