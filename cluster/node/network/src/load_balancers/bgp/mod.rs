//! Announces the addresses of LoadBalancer Services to routers with BGP. All eligible nodes announce each address, and the
//! routers spread its connections over them. The speaker only connects and announces: it listens on no port and ignores
//! the routes of its peers.
//!
//! - `message.rs` pure: the messages of BGP-4
//! - `session.rs` the connection to one peer
//! - `controller.rs` gives all sessions the addresses of this node

mod controller;
mod message;
mod session;

pub use controller::BgpController;
