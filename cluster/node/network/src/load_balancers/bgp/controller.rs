//! Control loop that gives the BGP sessions the addresses that this node may announce.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use futures::future::join_all;
use futures::stream::select;
use futures::{FutureExt, StreamExt};
use tokio::sync::watch;

use super::message::Speaker;
use super::session::Session;
use crate::addresses::family::Address;
use crate::caches::Caches;
use crate::load_balancers::announce::own_addresses;
use crate::metrics::BgpMetrics;
use crate::pod_network::bgp_config::{BgpConfig, BgpPeer};

/// Time for which routers keep the routes of a stopped agent. It has to start and sync its service proxy meanwhile.
const RESTART_SECONDS: u16 = 20;

/// Keeps the BGP sessions in sync with the Services.
pub struct BgpController {
    pub config: BgpConfig,
    pub node_name: String,
    /// One for each family.
    pub node_ips: Vec<IpAddr>,
    pub caches: Caches,
    /// Set while the service proxy has the rules of all Services.
    pub proxy_synced: watch::Receiver<bool>,
    pub metrics: BgpMetrics,
}

impl BgpController {
    /// Runs until it is dropped.
    pub async fn run(mut self) {
        let (sender, addresses) = watch::channel(BTreeSet::new());
        let sessions: Vec<Session> =
            self.config.peers.iter().map(|peer| self.session(*peer, addresses.clone())).collect();
        // The first announcement replaces the routes of an earlier process, and so must be complete.
        if self.proxy_synced.wait_for(|synced| *synced).await.is_err() {
            return;
        }
        let Caches { services, slices, nodes, .. } = &self.caches;
        let others = select(slices.later_changes().map(drop), nodes.later_changes().map(drop));
        let mut changes = select(services.later_changes().map(drop), others);
        nodes.synced().await;
        let update = || {
            let current: BTreeSet<IpAddr> =
                own_addresses(&self.caches, &self.node_name).into_iter().collect();
            sender.send_if_modified(|old| std::mem::replace(old, current) != *old);
        };
        update();
        let follow = async {
            while changes.next().await.is_some() {
                while let Some(Some(())) = changes.next().now_or_never() {}
                update();
            }
        };
        tokio::join!(follow, join_all(sessions.into_iter().map(Session::run)));
    }

    fn session(&self, peer: BgpPeer, addresses: watch::Receiver<BTreeSet<IpAddr>>) -> Session {
        let BgpConfig { asn, hold_seconds, ref password, .. } = self.config;
        let router_id = router_id(&self.node_ips);
        let label = [peer.address.to_string()];
        Session {
            speaker: Speaker { asn, router_id, hold_seconds, restart_seconds: RESTART_SECONDS },
            peer,
            password: password.clone(),
            addresses,
            up: self.metrics.session_up.with_label_values(&label),
            announced: self.metrics.announced.with_label_values(&label),
        }
    }
}

/// Returns the node's IPv4 address, or else its IPv6 address folded into 32 bits. It must not be 0.
fn router_id(node_ips: &[IpAddr]) -> Ipv4Addr {
    let bits = node_ips.iter().find(|ip| ip.is_ipv4()).unwrap_or(&node_ips[0]).bits();
    Ipv4Addr::from_bits(((bits ^ bits >> 32 ^ bits >> 64 ^ bits >> 96) as u32).max(1))
}
