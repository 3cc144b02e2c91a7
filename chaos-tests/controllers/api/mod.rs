//! API in memory. Defaults, validation, patches, deletion and discovery are those of the crate `api`; storage, watches and
//! routing are simple replacements, so that the simulation decides when a client sees a change.
//!
//! - `store`: objects and their history; `verbs`: writes; `admission`: the few plugins that controllers depend on
//! - `connection`: faults between a client and the API; `routes`: requests of clients; `watch`: their watches
//! - `describe`: changes as lines of a timeline

mod admission;
mod connection;
mod describe;
mod routes;
mod store;
mod verbs;
mod watch;

pub use connection::{Connection, Delivery};
pub use describe::timeline;
pub use routes::connect;
pub use store::{Author, Change, Object, Store, Target, condition};
