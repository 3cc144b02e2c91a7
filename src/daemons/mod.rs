//! Long-running processes: `server`, with `manifests` and `with_agent`; `agent`, `gateway` and `balancer`.
//! `envtest` replaces etcd and kube-apiserver in tests, optionally with `simulated_nodes`.
//!
//! `installation` finds the settings of the server and the agent on this machine.

pub mod agent;
pub mod envtest;
pub mod gateway;
pub mod installation;
pub mod server;
pub mod with_agent;
