//! The node's DNS pod. Network add-ons expect pods behind the Service `kube-dns`: Cilium refuses packets to a Service without
//! endpoints, and the usual policy rule for DNS selects pods. So a controller gives each node a pod that only waits, and the
//! node's DNS process listens in its network namespace.
//!
//! The service proxy sends all queries of the node to that pod, and to the socket on the node while there is none.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use api::well_known::SYSTEM_NAMESPACE;
use rules::nodes::DNS_POD_LABEL;
use tokio::sync::{Mutex, watch};

use super::attachments::{Attachment, Attachments};
use super::plugins::addresses;
use crate::addresses::ports::{DNS_PORT, Protocol};
use crate::pod_network::cni_config::CniError;
use crate::proxy::{Change, Owner, Proxy, local_pod_rules};
use crate::services::node_services::{RunningPods, apply_rules};
use crate::{NetworkConfig, NetworkError, PodRef};

/// Owner of the rules, in place of the uid of a pod.
const OWNER: &str = "dns";

pub fn is_dns_pod(pod: &PodRef) -> bool {
    pod.namespace == SYSTEM_NAMESPACE && pod.attributes.labels.contains_key(DNS_POD_LABEL)
}

/// A connected DNS pod.
#[derive(Clone)]
pub struct DnsPod {
    uid: String,
    pub netns: PathBuf,
    pub address: IpAddr,
}

/// The DNS pods of the node. During a rollout there are two, of which the newer one gets the queries.
pub struct DnsPods {
    pods: Mutex<Vec<DnsPod>>,
    namespaces: watch::Sender<Vec<PathBuf>>,
    /// Address of the Service; `None` without the built-in service proxy.
    service: Option<SocketAddr>,
    node_ip: IpAddr,
}

impl DnsPods {
    /// Finds the pods of the previous agent.
    pub fn open(cfg: &NetworkConfig, attachments: &Attachments) -> Result<(Self, RunningPods), CniError> {
        let mut this = Self {
            pods: Mutex::default(),
            namespaces: watch::Sender::default(),
            service: cfg.has_service_proxy.then_some(SocketAddr::new(cfg.dns_ip, DNS_PORT)),
            node_ip: cfg.stacks[0].node_ip,
        };
        let pods = Vec::from_iter(attachments.pinned()?.iter().filter_map(|record| this.dns_pod(record)));
        let running = RunningPods { rules: this.publish(&pods), dns_namespaces: this.namespaces.clone() };
        this.pods = Mutex::new(pods);
        Ok((this, running))
    }

    pub async fn current(&self) -> Option<DnsPod> {
        self.pods.lock().await.last().cloned()
    }

    /// Follows the attachment of any pod; `None` if it is being removed.
    pub async fn set(
        &self,
        proxy: &Arc<Proxy>,
        uid: &str,
        record: Option<&Attachment>,
    ) -> Result<(), NetworkError> {
        let new = record.and_then(|record| self.dns_pod(record));
        let mut pods = self.pods.lock().await;
        if new.is_none() && pods.iter().all(|pod| pod.uid != uid) {
            return Ok(());
        }
        pods.retain(|pod| pod.uid != uid);
        pods.extend(new);
        apply_rules(proxy, self.publish(&pods)).await
    }

    fn dns_pod(&self, record: &Attachment) -> Option<DnsPod> {
        let address = *addresses(record.result.as_ref()?, self.node_ip).first()?;
        record.is_dns_pod.then(|| DnsPod { uid: record.uid.clone(), netns: record.netns.clone(), address })
    }

    /// Sends the namespaces to the DNS process, and returns the rules for the service proxy.
    fn publish(&self, pods: &[DnsPod]) -> Vec<Change> {
        self.namespaces.send_replace(pods.iter().map(|pod| pod.netns.clone()).collect());
        let target = self.service.zip(pods.last()).filter(|(to, pod)| to.is_ipv4() == pod.address.is_ipv4());
        let rules = target.map(|(service, pod)| {
            local_pod_rules(service, &[Protocol::Udp, Protocol::Tcp], SocketAddr::new(pod.address, DNS_PORT))
        });
        vec![(Owner::Pod(OWNER.to_owned()), rules)]
    }
}
