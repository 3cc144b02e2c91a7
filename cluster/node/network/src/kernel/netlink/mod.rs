//! Netlink for netfilter and WireGuard: messages, attributes and a synchronous socket.
//!
//! The kernel processes such a request within `sendmsg`: when the call returns, all responses are in the
//! receive queue. The socket is therefore synchronous, and its calls take microseconds; long batches are sent
//! from a thread that may block.

mod message;
mod missing;
mod socket;

pub use message::{Attributes, Header, Message, messages};
pub use missing::MissingFeature;
pub use socket::{RequestError, Socket, open_for_events};
