//! Server side of SPDY/3.1, limited to what Kubernetes clients need for exec, attach and port-forward: streams opened
//! by the client, data in both directions, FIN and RST, pings. There is no flow control (Kubernetes clients have none):
//! back pressure comes from the transport, so that one unread stream blocks the others of its connection.

mod dictionary;
pub mod frame;
mod session;

pub use frame::Headers;
pub use session::{Session, Stream, StreamSender};
