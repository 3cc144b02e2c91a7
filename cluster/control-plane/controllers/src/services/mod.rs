//! Controllers of Services: their endpoints, the ranges of their cluster IPs, the addresses of load balancers, and the pods
//! of the cluster DNS.

mod backends;
pub(crate) mod dns_pods;
pub(crate) mod endpoints;
pub(crate) mod load_balancer;
pub(crate) mod service_cidr;
pub(crate) mod slices;
mod used_addresses;
