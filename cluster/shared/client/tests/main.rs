//! Caches, electors and connections, against mock servers.

mod cache;
mod failover;
