//! `metrics.k8s.io`: CPU and memory usage of nodes and pods, for `kubectl top` and autoscalers.
//!
//! - Nothing is stored, and nodes are asked only while clients ask.
//! - The group-versions have no APIService, so that a metrics-server can be installed without a conflict. An APIService
//!   with a backend, or a custom resource definition, takes precedence.
//!
//! Map: `documents`: discovery, objects and tables; `collector`: requests to the nodes; `usage`: rates from their
//! counters; `serve`: get and list

mod collector;
mod documents;
pub(crate) mod serve;
mod usage;

pub(crate) use collector::Collector;
pub(crate) use documents::{GROUP, VERSIONS, aggregated_discovery, is_built_in, resource_list};
pub(crate) use serve::serve;
