//! Routes to the ranges of cluster IPs: the node needs a route to send packets to a Service, although they are translated
//! before they reach its link.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use rtnetlink::RouteMessageBuilder;
use rtnetlink::packet_route::route::{RouteAttribute, RouteScope};

use crate::kernel::{self, Kernel, KernelError};

/// The routes through one link.
pub struct ServiceRoutes {
    kernel: Kernel,
    link: u32,
    node_ip: Ipv4Addr,
    /// Ranges in the kernel; `None` if unknown.
    applied: Option<Vec<Ipv4Net>>,
}

impl ServiceRoutes {
    pub fn new(kernel: Kernel, link: u32, node_ip: Ipv4Addr) -> Self {
        Self { kernel, link, node_ip, applied: None }
    }

    /// Routes exactly these ranges to the link.
    pub async fn set(&mut self, ranges: &[Ipv4Net]) -> Result<(), KernelError> {
        if self.applied.as_deref() == Some(ranges) {
            return Ok(());
        }
        self.applied = None;
        for range in ranges {
            let route = RouteMessageBuilder::<Ipv4Addr>::new()
                .destination_prefix(range.network(), range.prefix_len())
                .output_interface(self.link)
                .pref_source(self.node_ip)
                .scope(RouteScope::Link)
                .protocol(kernel::ROUTE_PROTOCOL);
            self.kernel.add_route(route.build()).await?;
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
