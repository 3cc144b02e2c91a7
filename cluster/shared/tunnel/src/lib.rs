//! Connections that travel inside of others: from servers to pods through an agent, from nodes to servers through another
//! agent, and to agents through a connection that the agent has opened. The two ends run their own TLS inside.
//!
//! - `upgrade`: turns an HTTP request into a byte stream; `join`: connects two streams
//! - `reverse`: many connections to a node inside of one connection from it
//! - `fallback`: a second route, for when the first fails or hangs; `read_ahead`: fewer system calls for large transfers

mod fallback;
mod join;
mod read_ahead;
pub mod reverse;
pub mod upgrade;

pub use fallback::with_fallback;
pub use join::join;
pub use read_ahead::ReadAhead;

/// Path at which a server accepts the tunnel of a node, with the address of its agent in the parameter `address`.
/// `PATH/NODE` leads to the agent of another node. Without an upgrade, it responds whether that agent does.
pub const PATH: &str = "/trireme/v1/tunnel";
