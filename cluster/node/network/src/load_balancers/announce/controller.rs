//! Control loop that gives each interface the addresses that this node may announce on it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use client::ObjectKey;
use futures::{FutureExt, StreamExt};
use prometheus::IntGauge;
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use super::announcer::{Announcer, Assignment};
use super::election::Station;
use super::eligible::{eligible_addresses, is_unreachable};
use crate::addresses::family::Address;
use crate::caches::{Caches, SERVICES_TO_ANNOUNCE, SLICES_BY_SERVICE};
use crate::kernel::{Interface, Kernel, KernelError};
use crate::overlay::node_ip;

/// Interval at which the interfaces are read while there are addresses.
const INTERFACES_INTERVAL: Duration = Duration::from_millis(500);

/// Keeps the announcers in sync with the Services and the interfaces.
pub struct AnnouncementController {
    pub node_name: String,
    /// One for each family; the first identifies the node.
    pub node_ips: Vec<IpAddr>,
    pub caches: Caches,
    pub kernel: Kernel,
    /// Set while the service proxy has the rules of all Services.
    pub proxy_synced: watch::Receiver<bool>,
    pub announced: IntGauge,
    /// Routers reach addresses outside the node's subnets by BGP.
    pub has_bgp: bool,
}

/// Running announcers, by the index of their interface and this node's addresses on it.
type Announcers = BTreeMap<(u32, Station), watch::Sender<Assignment>>;

impl AnnouncementController {
    /// Runs until it is dropped. `shutdown` stops the announcers.
    pub async fn run(mut self, shutdown: CancellationToken) {
        if self.proxy_synced.wait_for(|synced| *synced).await.is_err() {
            return;
        }
        while self.wait_for_address().await.is_some() {
            self.announce(&shutdown).await;
        }
    }

    /// Waits until a Service has an address to announce. Returns `None` if the cache has stopped.
    async fn wait_for_address(&self) -> Option<()> {
        // This stream must end with the wait: one that is not polled keeps every deleted Service.
        let mut changes = self.caches.services.later_changes();
        while self.caches.services.by_index(SERVICES_TO_ANNOUNCE, "").is_empty() {
            changes.next().await?;
        }
        Some(())
    }

    /// Runs while a Service has an address to announce.
    async fn announce(&self, shutdown: &CancellationToken) {
        let Caches { services, slices, nodes, .. } = &self.caches;
        let others = futures::stream::select(slices.changes().map(drop), nodes.changes().map(drop));
        let mut changes = futures::stream::select(services.changes().map(drop), others);
        let mut ticks = tokio::time::interval(INTERFACES_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut announcers = Announcers::new();
        let mut interfaces = Vec::new();
        let mut last_error = None;
        while !services.by_index(SERVICES_TO_ANNOUNCE, "").is_empty() {
            let read = tokio::select! {
                _ = ticks.tick() => self.kernel.ethernet_interfaces().await.map(|found| interfaces = found),
                Some(()) = changes.next() => Ok(()),
            };
            while let Some(Some(())) = changes.next().now_or_never() {}
            let error =
                read.and(self.assign(&mut announcers, &interfaces, shutdown)).err().map(|e| e.to_string());
            if error.is_some() && error != last_error {
                tracing::warn!(error, "cannot announce the addresses of load balancers, retrying");
                last_error = error;
            }
        }
    }

    fn assign(
        &self,
        announcers: &mut Announcers,
        interfaces: &[Interface],
        shutdown: &CancellationToken,
    ) -> Result<(), KernelError> {
        let mut desired: BTreeMap<(u32, Station), BTreeSet<IpAddr>> = BTreeMap::new();
        for address in own_addresses(&self.caches, &self.node_name) {
            let Some(&own_ip) = self.node_ips.iter().find(|ip| ip.family() == address.family()) else {
                continue;
            };
            // An address outside all subnets needs a route of the clients to the nodes' segment.
            let in_subnet = interfaces.iter().filter(|interface| interface.address.contains(&address));
            let own =
                || interfaces.iter().find(|interface| interface.address.addr() == own_ip && !self.has_bgp);
            let found = in_subnet.max_by_key(|interface| interface.address.prefix_len()).or_else(own);
            if let Some(Interface { index, mac, address: own, .. }) = found.filter(|found| found.has_carrier)
            {
                let station = Station { node_ip: self.node_ips[0], interface_ip: own.addr(), mac: *mac };
                desired.entry((*index, station)).or_default().insert(address);
            }
        }
        announcers.retain(|key, _| desired.contains_key(key));
        let nodes = self.caches.nodes.list();
        let unreachable = nodes.iter().filter(|node| is_unreachable(node));
        let unreachable: BTreeSet<IpAddr> =
            unreachable.filter_map(|node| node_ip(node, self.node_ips[0].family())).collect();
        for (key, addresses) in desired {
            let assignment = Assignment { addresses, unreachable: unreachable.clone() };
            if let Some(sender) = announcers.get(&key) {
                sender.send_if_modified(|old| std::mem::replace(old, assignment) != *old);
                continue;
            }
            let announcer = Announcer::open(key.0, key.1, self.announced.clone())?;
            let (sender, receiver) = watch::channel(assignment);
            tokio::spawn(announcer.run(receiver, shutdown.clone()));
            announcers.insert(key, sender);
        }
        Ok(())
    }
}

/// Returns the addresses that a node may announce.
pub fn own_addresses(caches: &Caches, node_name: &str) -> Vec<IpAddr> {
    let Some(node) = caches.nodes.get("", node_name) else { return Vec::new() };
    let services = caches.services.by_index(SERVICES_TO_ANNOUNCE, "");
    let eligible = services.iter().flat_map(|service| {
        let slices =
            caches.slices.by_index(SLICES_BY_SERVICE, &ObjectKey::from_object(&**service).to_string());
        eligible_addresses(service, &slices.iter().map(|slice| &**slice).collect::<Vec<_>>(), &node)
    });
    eligible.collect()
}
