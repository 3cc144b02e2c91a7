//! Watches: every event after a revision, exactly once, in order, without gaps.
//!
//! `event.rs` has requests and events; `memory.rs` counts the memory of events; `watcher.rs` is one watcher with its
//! bounded queue; `index.rs` finds watchers by prefix and field; `collection.rs` delivers the changes of one kind to
//! its watchers; `hub.rs` passes each change to its collection; `shards.rs` splits its locks; `stream.rs` is what the
//! client of a watch polls: first the history, then the queue; `history_index.rs` finds its changes in the history.

mod collection;
mod event;
mod history_index;
mod hub;
mod index;
mod memory;
mod shards;
mod stream;
#[cfg(test)]
mod tests;
mod watcher;

pub use self::event::{Event, WatchEnd, WatchItem, WatchRequest};
pub(crate) use self::hub::Hub;
pub use self::stream::WatchStream;
