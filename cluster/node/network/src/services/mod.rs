//! Control loops that keep the service proxy equal to the Services, and its health checks.

mod confirmations;
mod controllers;
mod health;
pub(crate) mod node_services;
pub(crate) mod reserved;
mod service_routes;
