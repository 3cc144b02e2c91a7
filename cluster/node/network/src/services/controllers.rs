//! Control loops that apply changes of the caches to the kernel.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use api::well_known::ZONE_LABEL;
use client::{Cache, ObjectKey};
use futures::{FutureExt, StreamExt};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::ServiceCIDR;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::addresses::service_ranges::service_ranges;
use crate::backoff::BACKOFF;
use crate::caches::{
    SERVICES_BY_EXTERNAL_PORT, SERVICES_BY_NODE_PORT, SLICES_BY_SERVICE, affected_services, node_ports,
    wait_for_service_cidrs,
};
use crate::kernel::drift::DriftWatch;
use crate::proxy::{
    Change, Frontend, NodeContext, Owner, Proxy, Reserved, ServiceRules, SyncError, service_rules,
};
use crate::services::health::{HealthServer, service_check};
use crate::services::reserved::depends_on_reserved;
use crate::services::service_routes::ServiceRoutes;

/// Keeps the service proxy in sync with the Services.
pub struct ProxyController {
    pub node_name: String,
    pub node_ips: Vec<IpAddr>,
    /// Socket address of the built-in cluster DNS.
    pub dns: Option<SocketAddr>,
    /// False: another program implements Services.
    pub is_enabled: bool,
    pub routes: ServiceRoutes,
    /// Those of the cluster, without further ServiceCIDRs.
    pub service_ranges: Vec<IpNet>,
    pub pod_cidrs: Vec<IpNet>,
    pub service_cidrs: Cache<ServiceCIDR>,
    pub nodes: Cache<Node>,
    pub services: Cache<Service>,
    pub slices: Cache<EndpointSlice>,
    pub proxy: Arc<Proxy>,
    pub health: HealthServer,
    pub drift_watch: DriftWatch,
    /// Gets the revision of the EndpointSlices after their changes have reached the kernel.
    pub applied: watch::Sender<u64>,
}

impl ProxyController {
    /// Runs until `shutdown` is cancelled.
    pub async fn run(mut self, shutdown: CancellationToken) {
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = self.sync_changes() => tracing::error!("service proxy controller ended: a cache has stopped"),
        }
    }

    async fn sync_changes(&mut self) {
        let mut service_changes = self.services.changes();
        let mut slice_changes = self.slices.changes();
        let mut context_changes =
            futures::stream::select(self.nodes.changes().map(drop), self.service_cidrs.changes().map(drop));
        let service_cidrs = wait_for_service_cidrs(&self.service_cidrs);
        tokio::join!(self.services.synced(), self.slices.synced(), self.nodes.synced(), service_cidrs);
        let mut context = self.node_context();
        let mut dirty: BTreeSet<ObjectKey> =
            self.services.list().iter().map(|s| ObjectKey::from_object(&**s)).collect();
        let mut loaded = false;
        let mut revision = None;
        let mut backoff = BACKOFF;
        loop {
            let changes = dirty.iter().map(|key| self.sync_service(key, &context)).collect();
            match self.apply(changes, context.service_ranges.clone(), loaded).await {
                Ok(()) => {
                    loaded = true;
                    backoff.reset();
                    dirty.clear();
                    self.drift_watch.intact();
                    revision.take().into_iter().for_each(|revision| _ = self.applied.send_replace(revision));
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot update the proxy rules, retrying");
                    loaded = true;
                    // The keys stay queued: even an unchanged Service makes the proxy rewrite its whole
                    // table.
                    tokio::time::sleep(backoff.next_delay()).await;
                    continue;
                }
            }
            let mut note_slice = |change: client::Change<EndpointSlice>| {
                revision = revision.max(Some(revision_after(&self.slices, &change)));
                affected_services(&change)
            };
            tokio::select! {
                change = service_changes.next() => match change {
                    Some(change) => dirty.extend(self.affected_by(&change)),
                    None => return,
                },
                change = slice_changes.next() => match change {
                    Some(change) => dirty.extend(note_slice(change)),
                    None => return,
                },
                change = context_changes.next() => if change.is_none() { return },
                () = self.drift_watch.table_changed() => loaded = false,
                _ = self.routes.drift_watch.alert() => self.routes.repair().await,
            }
            while let Some(Some(change)) = service_changes.next().now_or_never() {
                dirty.extend(self.affected_by(&change));
            }
            while let Some(Some(change)) = slice_changes.next().now_or_never() {
                dirty.extend(note_slice(change));
            }
            while let Some(Some(())) = context_changes.next().now_or_never() {}
            let new_context = self.node_context();
            if new_context != context {
                dirty.extend(self.affected_by_context(context, &new_context));
                context = new_context;
            }
        }
    }

    /// Returns the Services whose rules may change with the node's context.
    fn affected_by_context(&self, old: NodeContext, new: &NodeContext) -> Vec<ObjectKey> {
        // Most Services do not depend on the other nodes.
        let affects_all = *new != NodeContext { reserved: new.reserved.clone(), ..old };
        let affected = self.services.list().into_iter().filter(|s| affects_all || depends_on_reserved(s));
        affected.map(|s| ObjectKey::from_object(&*s)).collect()
    }

    fn node_context(&self) -> NodeContext {
        let node = self.nodes.get("", &self.node_name);
        let zone = node.and_then(|n| n.metadata.labels.as_ref()?.get(ZONE_LABEL).cloned());
        let mut service_ranges = service_ranges(&self.service_ranges, &self.service_cidrs.list());
        service_ranges.retain(|_| self.is_enabled);
        let api_servers = self.slices.get("default", "kubernetes");
        let reserved = Reserved::new(api_servers.as_deref(), &self.nodes.list(), &self.pod_cidrs);
        let node_ips = self.node_ips.clone();
        let dns = self.dns;
        NodeContext { node_name: self.node_name.clone(), node_ips, zone, dns, service_ranges, reserved }
    }

    /// Returns the current proxy rules of a Service, and updates its health check.
    fn sync_service(&self, key: &ObjectKey, context: &NodeContext) -> Change {
        let service = self.services.get(&key.namespace, &key.name);
        let slices = self.slices.by_index(SLICES_BY_SERVICE, &key.to_string());
        let slices: Vec<&EndpointSlice> = slices.iter().map(|s| &**s).collect();
        let service = service.filter(|_| self.is_enabled);
        let check = service.as_ref().and_then(|s| service_check(s, &slices, &self.node_name));
        self.health.set(key, check);
        let owner = Owner::Service { namespace: key.namespace.to_string(), name: key.name.to_string() };
        let mut rules = service.map(|s| service_rules(&s, &slices, context));
        rules.iter_mut().for_each(|rules| self.yield_to_node_ports(key, rules, context));
        if let Some(omitted) = rules.as_ref().map(|r| r.omitted).filter(|n| *n > 0) {
            tracing::warn!(service = %key, omitted, "too many ports and addresses in a service: some are not proxied");
        }
        (owner, rules)
    }

    /// Removes the frontends of `externalIPs` that are the node port of another Service at the address of a node.
    fn yield_to_node_ports(&self, key: &ObjectKey, rules: &mut ServiceRules, context: &NodeContext) {
        let is_taken = |frontend: &Frontend| {
            let owners = || self.services.by_index(SERVICES_BY_NODE_PORT, &frontend.port.to_string());
            context.reserved.node_addresses.contains(&frontend.address)
                && !rules.assigned_ips.contains(&frontend.address)
                && owners().iter().any(|owner| ObjectKey::from_object(&**owner) != *key)
        };
        rules.inside.retain(|frontend, _| !is_taken(frontend));
        rules.outside.retain(|frontend, _| !is_taken(frontend));
    }

    /// Returns a changed Service, and those that yield to its node ports.
    fn affected_by(&self, change: &client::Change<Service>) -> Vec<ObjectKey> {
        let ports = change.old.iter().chain(&change.new).flat_map(|service| node_ports(service));
        let others = ports.flat_map(|port| self.services.by_index(SERVICES_BY_EXTERNAL_PORT, &port));
        others.map(|other| ObjectKey::from_object(&*other)).chain([change.key.clone()]).collect()
    }

    async fn apply(
        &mut self,
        changes: Vec<Change>,
        ranges: Vec<IpNet>,
        loaded: bool,
    ) -> Result<(), SyncError> {
        self.routes.set(&ranges).await;
        let proxy = self.proxy.clone();
        let work = move || {
            proxy.set_service_ranges(ranges)?;
            if loaded { proxy.apply(changes) } else { proxy.load(changes) }
        };
        match tokio::task::spawn_blocking(work).await {
            Ok(result) => result,
            // The tokio runtime is shutting down.
            Err(_) => Ok(()),
        }
    }
}

/// Returns a revision through which all changes are known, once the waiting ones are taken too. The revision of the cache
/// advances only after it has delivered a change.
fn revision_after(slices: &Cache<EndpointSlice>, change: &client::Change<EndpointSlice>) -> u64 {
    let own = change.latest().metadata.resource_version.as_ref().and_then(|version| version.parse().ok());
    slices.revision().max(own.unwrap_or(0))
}
