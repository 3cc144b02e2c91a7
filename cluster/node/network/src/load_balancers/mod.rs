//! Announces the addresses of LoadBalancer Services: on Ethernet segments, or with BGP.

pub(crate) mod announce;
pub(crate) mod bgp;
