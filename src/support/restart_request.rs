//! The ConfigMap with which `trireme admin drill` asks one server to restart, and in which that server responds.
//!
//! The drill creates it, and deletes it at the end. So there is one request at a time, and its sender needs no connection to
//! that server.

pub const NAME: &str = "trireme-restart";

/// Keys: `HOST:PORT` of the server, one of the states below, and the reason for a refusal.
pub const ADDRESS: &str = "address";
pub const STATE: &str = "state";
pub const REASON: &str = "reason";

pub const REQUESTED: &str = "requested";
pub const REFUSED: &str = "refused";
pub const RESTARTING: &str = "restarting";
pub const RESTARTED: &str = "restarted";
