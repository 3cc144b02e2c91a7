//! Saved states of a local cluster: the files of its servers and nodes at one moment.
//!
//! Invariants:
//! - A state gets its name by one rename, when it is complete and on the disk. It never changes.
//! - A cluster shares only the files of images with a state, and nothing writes to those.
//! - No file of a cluster is replaced before the replacements of all its hosts are on the disk. From then on, the next
//!   `up`, `save` or `reset` completes an interrupted replacement.
//!
//! - `catalog`: the directory of the states; `hosts`: copies of servers and nodes; `processes`: pauses or kills a cluster
//! - `objects`: changes of objects for a new start; `serving`: the wait for them and for the `gateways`; `restore`: replaces the hosts

pub mod catalog;
mod gateways;
pub mod hosts;
pub mod objects;
pub mod processes;
pub mod restore;
pub mod serving;
