//! The history of objects, `trireme undo`, and delete protection.
//!
//! Invariants
//! - Planning an undo changes nothing, and an error means that nothing was changed. Only the steps of the plan are executed.
//! - An outcome without failures means that the objects and the data of their volumes are back.
//! - Namespaces, owners and claims are identified by UID. A volume is never reserved for a name.
//!
//! In a server, which `server` connects them to:
//! - `history` records writes in their transactions, and `views` serves it
//! - `protection` refuses deletions; `reserved_claims` keeps the names of claims during an undo
//!
//! In a client, for [`command`] and the console:
//! - `plan` plans and executes an undo: `revert` takes back changes, and `restore` restores deleted objects
//! - `request`: the options; `outcome`: the plan and the result as the user sees them
//! - `select` chooses the entry of the history; `deleted` reads a deletion; `claims` finds claims that were deleted apart
//! - `cluster`: requests to the API; `object`: names of objects; `managers`: field managers

mod claims;
mod cluster;
pub mod command;
mod deleted;
pub mod history;
mod managers;
mod object;
mod outcome;
mod plan;
mod protection;
mod request;
mod reserved_claims;
mod restore;
mod revert;
mod select;
mod server;
mod views;

pub use cluster::Cluster;
pub use deleted::Deleted;
pub use history::HistoryLimits;
pub use object::ObjectName;
pub use outcome::{LeftOut, Outcome, comparable};
pub use plan::{Plan, Source};
pub use request::{Existing, Need, Request};
pub use server::register;
