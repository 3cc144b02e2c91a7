//! Pod workers: one for each pod. They execute the effects that the pod's state machine requests, return the results as
//! inputs, and publish the pod's state.
//!
//! - `worker`: one pod's loop; `context`: what belongs to the pod; `effects`: execution of one effect; `trace`: its span
//! - `sandbox`, `container`, `stop`, `resize`: sandboxes and containers; `exit`: termination status; `prober`: probes
//! - `sub_paths`: symbolic links in a `subPath`
//! - `proxy_wait`: the wait of a deleted pod for nodes and gateways; `connections`: its clients

pub(crate) mod cleanup;
mod connections;
mod container;
mod context;
mod effects;
mod exit;
mod prober;
mod proxy_wait;
mod resize;
mod sandbox;
mod stop;
mod sub_paths;
mod trace;
mod worker;

pub use container::ContainerManager;
pub use effects::EffectExecutor;
pub use exit::observe;
pub use prober::Prober;
pub use proxy_wait::ProxyWaiter;
pub use sandbox::{SandboxManager, host_ports, pod_ref};
pub use stop::ContainerStopper;
pub use worker::WorkerStarter;
