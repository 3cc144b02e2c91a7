//! Health checks of load balancers: `/healthz` of the service proxy, and the health check node port of each Service with
//! `externalTrafficPolicy: Local`. Paths, status codes and fields are those of kube-proxy.
//!
//! - `checks.rs` computes the responses, pure; `server.rs` serves them

mod checks;
mod server;

pub use checks::service_check;
pub use server::HealthServer;
