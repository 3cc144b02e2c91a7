//! Routes to the ranges of cluster IPs: the node needs a route to send packets to a Service, although they are translated
//! before they reach its link.

use std::net::IpAddr;

use ipnet::IpNet;
use rtnetlink::packet_route::route::{RouteAttribute, RouteMessage};

use crate::addresses::family::Address;
use crate::kernel::drift::{DriftWatch, Fact, Facts};
use crate::kernel::{self, Kernel, KernelError};

/// The routes through one link.
pub struct ServiceRoutes {
    kernel: Kernel,
    /// Name of the link. Its index changes when it is created again.
    link: String,
    node_ips: Vec<IpAddr>,
    ranges: Option<Vec<IpNet>>,
    /// The kernel had the routes to `ranges`.
    was_written: bool,
    pub drift_watch: DriftWatch,
}

impl ServiceRoutes {
    pub fn new(kernel: Kernel, link: String, node_ips: Vec<IpAddr>, drift_watch: DriftWatch) -> Self {
        Self { kernel, link, node_ips, ranges: None, was_written: false, drift_watch }
    }

    /// Routes exactly these ranges to the link. A failure is only logged: Services work without the routes on nodes with a
    /// default route.
    pub async fn set(&mut self, ranges: &[IpNet]) {
        if self.ranges.as_deref() != Some(ranges) {
            (self.ranges, self.was_written) = (Some(ranges.to_vec()), false);
            self.repair().await;
        }
    }

    /// Writes the routes unless the kernel has them.
    pub async fn repair(&mut self) {
        let result = self.write_missing().await;
        self.drift_watch.finish(result);
    }

    async fn write_missing(&mut self) -> Result<(), KernelError> {
        let Some(ranges) = &self.ranges else { return Ok(()) };
        let link = self.kernel.link(&self.link).await?;
        let link = link.ok_or_else(|| KernelError::NoInterface(self.link.clone()))?.header.index;
        let source = |range: &IpNet| self.node_ips.iter().copied().find(|ip| ip.family() == range.family());
        let routes: Vec<RouteMessage> =
            ranges.iter().map(|range| kernel::route(*range, link, None, source(range))).collect();
        if self.was_written {
            let mut facts = Facts::default();
            facts.read_routes(&self.kernel).await?;
            let Some(drift) = facts.drift(routes.iter().filter_map(Fact::from_route)) else { return Ok(()) };
            self.drift_watch.damaged(&drift);
        }
        for route in routes {
            self.kernel.add_route(route).await?;
        }
        for route in self.kernel.routes().await? {
            let is_own =
                route.attributes.contains(&RouteAttribute::Oif(link)) && !kernel::has_gateway(&route);
            if is_own && !kernel::destination(&route).is_some_and(|range| ranges.contains(&range)) {
                self.kernel.delete_route(route).await?;
            }
        }
        self.was_written = true;
        Ok(())
    }
}
