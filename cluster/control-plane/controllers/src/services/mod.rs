//! Controllers of Services: their endpoints, the ranges of their cluster IPs, and the addresses of load balancers.

mod backends;
pub(crate) mod endpoints;
pub(crate) mod load_balancer;
pub(crate) mod service_cidr;
pub(crate) mod slices;
mod used_addresses;
