//! The side of the clients: ports, connections, and the protocols on them.

pub(crate) mod admin;
mod connection;
mod http2_targets;
pub(crate) mod ports;
mod serve_http1;
mod serve_http2;
mod tunnel;
mod udp;
