//! Result of planning.

use super::{objects::Owners, secrets::Files, status::StatusUpdate, workload::Workload};
use k8s_openapi::api::{core::v1::ObjectReference, networking::v1::Ingress};
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Most events of one object, and as many for its certificates.
pub const WARNINGS: usize = 20;

#[derive(Default)]
pub struct Plan {
    /// All proxies, whether they have changed or not.
    pub workloads: Vec<Workload>,
    /// The encoded table of each workload.
    pub files: Vec<Result<Files, String>>,
    pub owners: Owners,
    /// For the proxy of each IngressClass: the hosts and servers that namespaces are refused. No later upgrade allows them.
    pub refusals: BTreeMap<String, Option<String>>,
    pub removals: Vec<Removal>,
    /// GatewayClass to create.
    pub new_class: Option<Value>,
    pub statuses: Vec<StatusUpdate>,
    /// Ingresses with a new `status.loadBalancer.ingress`.
    pub ingress_statuses: Vec<(Arc<Ingress>, Value)>,
    /// All current warnings. Ingresses have no conditions.
    pub warnings: Vec<Warning>,
    /// Certificates that ACME provides, and whether their proxy can answer challenges.
    pub orders: Vec<(Order, bool)>,
    /// True if the plan depends on the time, and must be computed again soon.
    pub is_provisional: bool,
}

/// A proxy that is no longer needed.
pub struct Removal {
    pub namespace: String,
    pub name: String,
    pub with_service: bool,
}

#[derive(Clone)]
pub struct Warning {
    pub object: ObjectReference,
    pub reason: &'static str,
    pub message: String,
}

/// A certificate to get from an ACME server.
#[derive(Clone, PartialEq)]
pub struct Order {
    /// The Ingress or Gateway.
    pub object: ObjectReference,
    pub namespace: String,
    pub secret: String,
    pub hosts: BTreeSet<String>,
    pub directory: String,
    /// CAs of the ACME server in PEM, in place of the public ones.
    pub ca: Option<String>,
    pub is_due: bool,
    /// Identifies the current certificate in the server's renewal information.
    pub replaces: Option<String>,
}

impl Plan {
    pub(super) fn remove(&mut self, namespace: &str, name: String, with_service: bool) {
        self.removals.push(Removal { namespace: namespace.to_owned(), name, with_service });
    }
}
