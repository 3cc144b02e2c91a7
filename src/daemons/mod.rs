//! Long-running processes: `server`, with `manifests` and `with_agent`; `agent`, `gateway` and `balancer`.
//!
//! `installation` finds the settings of the server and the agent on this machine.

pub mod agent;
pub mod balancer;
pub mod gateway;
pub mod installation;
pub mod manifests;
pub mod server;
pub mod with_agent;
