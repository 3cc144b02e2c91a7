//! Routes to the ranges of cluster IPs: the node needs a route to send packets to a Service, although they are translated
//! before they reach its link.

use std::net::IpAddr;

use ipnet::IpNet;
use rtnetlink::packet_route::route::RouteAttribute;

use crate::family::Address;
use crate::kernel::{self, Kernel, KernelError};

/// The routes through one link.
pub struct ServiceRoutes {
    kernel: Kernel,
    link: u32,
    node_ips: Vec<IpAddr>,
    /// Ranges in the kernel; `None` if unknown.
    applied: Option<Vec<IpNet>>,
}

impl ServiceRoutes {
    pub fn new(kernel: Kernel, link: u32, node_ips: Vec<IpAddr>) -> Self {
        Self { kernel, link, node_ips, applied: None }
    }

    /// Routes exactly these ranges to the link.
    pub async fn set(&mut self, ranges: &[IpNet]) -> Result<(), KernelError> {
        if self.applied.as_deref() == Some(ranges) {
            return Ok(());
        }
        self.applied = None;
        for range in ranges {
            let source = self.node_ips.iter().copied().find(|ip| ip.family() == range.family());
            self.kernel.add_route(kernel::route(*range, self.link, None, source)).await?;
        }
        for route in self.kernel.routes().await? {
            let is_own =
                route.attributes.contains(&RouteAttribute::Oif(self.link)) && !kernel::has_gateway(&route);
            if is_own && !kernel::destination(&route).is_some_and(|range| ranges.contains(&range)) {
                self.kernel.delete_route(route).await?;
            }
        }
        self.applied = Some(ranges.to_vec());
        Ok(())
    }
}
