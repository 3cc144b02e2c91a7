//! Exec, attach and port forwarding, over WebSocket or SPDY.

pub(crate) mod exec;
pub(crate) mod port_forward;
mod remote_command;
mod spdy;
pub mod spdy_protocol;
mod ws;
