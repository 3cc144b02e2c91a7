//! The admission plugins of Kubernetes, one in each file. `admission::order` has their order.

pub(crate) mod certificates;
pub(crate) mod classes;
pub(crate) mod event_limits;
pub(crate) mod images;
pub(crate) mod limit_range;
pub(crate) mod namespace;
pub(crate) mod node_restriction;
pub(crate) mod nodes;
pub(crate) mod optional;
pub(crate) mod pod_security;
pub(crate) mod priority;
pub(crate) mod quota;
pub(crate) mod runtime_class;
pub(crate) mod service_account;
pub(crate) mod tolerations;
