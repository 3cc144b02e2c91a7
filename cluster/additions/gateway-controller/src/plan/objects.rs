//! Input of a plan.

use gateway::certificates::Certificate;
use ipnet::IpNet;
use jiff::Timestamp;
use k8s_openapi::api::{
    apps::v1::Deployment,
    core::v1::{ConfigMap, Namespace, Secret, Service},
    discovery::v1::EndpointSlice,
    networking::v1::{Ingress, IngressClass},
};
use kube::api::{DynamicObject, ObjectMeta};
use std::{collections::BTreeMap, sync::Arc};

pub const GROUP: &str = "gateway.networking.k8s.io";

/// Kinds of Gateway API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Class,
    Gateway,
    Grant,
    BackendTls,
    Http,
    Grpc,
    Tls,
    Tcp,
    Udp,
}

impl Kind {
    pub const ROUTES: [Kind; 5] = [Kind::Http, Kind::Grpc, Kind::Tls, Kind::Tcp, Kind::Udp];

    pub fn all() -> impl Iterator<Item = Kind> {
        [Kind::Class, Kind::Gateway, Kind::Grant, Kind::BackendTls].into_iter().chain(Kind::ROUTES)
    }

    pub fn name(self) -> &'static str {
        self.names().0
    }

    pub fn plural(self) -> &'static str {
        self.names().1
    }

    fn names(self) -> (&'static str, &'static str) {
        match self {
            Kind::Class => ("GatewayClass", "gatewayclasses"),
            Kind::Gateway => ("Gateway", "gateways"),
            Kind::Grant => ("ReferenceGrant", "referencegrants"),
            Kind::BackendTls => ("BackendTLSPolicy", "backendtlspolicies"),
            Kind::Http => ("HTTPRoute", "httproutes"),
            Kind::Grpc => ("GRPCRoute", "grpcroutes"),
            Kind::Tls => ("TLSRoute", "tlsroutes"),
            Kind::Tcp => ("TCPRoute", "tcproutes"),
            Kind::Udp => ("UDPRoute", "udproutes"),
        }
    }
}

/// The objects that define routing.
#[derive(Default)]
pub struct Snapshot {
    pub ingress_classes: Vec<Arc<IngressClass>>,
    pub ingresses: Vec<Arc<Ingress>>,
    /// Objects of the installed kinds of Gateway API.
    pub custom: BTreeMap<Kind, Vec<Arc<DynamicObject>>>,
    /// Reasons why proxies could not be written, by their namespace and name.
    pub failures: BTreeMap<(String, String), String>,
    pub owners: Owners,
    pub cluster: Cluster,
    pub now: Timestamp,
}

/// For the proxy of each IngressClass, the namespace that had each host first.
pub type Owners = BTreeMap<String, Arc<BTreeMap<String, String>>>;

/// The addresses and names inside the cluster.
#[derive(Clone)]
pub struct Cluster {
    /// Those of pods and of Services.
    pub networks: Vec<IpNet>,
    /// The DNS domain of Services.
    pub domain: String,
}

impl Default for Cluster {
    fn default() -> Self {
        Self { networks: Vec::new(), domain: "cluster.local".into() }
    }
}

impl Snapshot {
    /// Returns the objects of a kind in the order of precedence.
    pub fn oldest_first(&self, kind: Kind) -> Vec<&Arc<DynamicObject>> {
        let mut objects: Vec<_> = self.custom.get(&kind).into_iter().flatten().collect();
        objects.sort_by_key(|object| precedence(&object.metadata));
        objects
    }
}

/// The objects that routing refers to. There can be many more of them than a plan reads.
pub trait Lookup {
    fn namespace(&self, name: &str) -> Option<Arc<Namespace>>;
    fn service(&self, namespace: &str, name: &str) -> Option<Arc<Service>>;
    fn slices(&self, namespace: &str, service: &str) -> Vec<Arc<EndpointSlice>>;
    fn deployment(&self, namespace: &str, name: &str) -> Option<Arc<Deployment>>;
    fn secret(&self, namespace: &str, name: &str) -> Option<Arc<Secret>>;
    fn config_map(&self, namespace: &str, name: &str) -> Option<Arc<ConfigMap>>;

    /// Checks a TLS Secret. That is slow for RSA, so implementations may remember the results.
    fn certificate(&self, secret: &Secret) -> Result<Arc<Certificate>, String>;
}

/// Returns the sort key that resolves conflicts: the older object wins, then the first by name.
pub fn precedence(metadata: &ObjectMeta) -> (Option<Timestamp>, &str, &str) {
    (metadata.creation_timestamp.as_ref().map(|time| time.0), namespace(metadata), name(metadata))
}

pub fn namespace(metadata: &ObjectMeta) -> &str {
    metadata.namespace.as_deref().unwrap_or_default()
}

pub fn name(metadata: &ObjectMeta) -> &str {
    metadata.name.as_deref().unwrap_or_default()
}
