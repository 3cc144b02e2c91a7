//! Kinds of Services, ingress and network policies.

pub(crate) mod endpoint_slice;
pub(crate) mod endpoints;
pub(crate) mod ingress;
pub(crate) mod ip_address;
pub(crate) mod network_policy;
pub(crate) mod service;
