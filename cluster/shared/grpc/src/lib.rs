//! gRPC for plugins on Unix sockets (CSI and DRA drivers, device and KMS plugins), and for health checks of containers.
//!
//! Every unary call has a timeout. An error of the connection is reported as `Unavailable`: the server may have executed
//! the call.
//!
//! | file | content |
//! |---|---|
//! | `client.rs` | client, errors |
//! | `server.rs` | server on a Unix socket; `authority.rs` makes it accept the requests of Go clients |
//! | `socket_path.rs` | paths that are too long for the address of a socket |
//! | `codec.rs` | passes encoded messages through tonic |

mod authority;
mod client;
mod codec;
mod server;
mod socket_path;

pub use client::{Client, RpcError, code_name, decode};
pub use server::{Handler, Responses, listen, respond, serve, unimplemented};
pub use socket_path::SocketPath;
pub use tonic::Code;
