//! Value files: keep the values of the history, unused ones and those of a large store out of memory.
//!
//! Keys, labels and fields stay in memory. The files are temporary and have no names: the log and the snapshots alone make
//! objects durable, and each start writes the files again. Members therefore decide independently which values they move.
//!
//! `writer.rs` appends values to the files and compacts them; `mover.rs` selects the values, after each change of the state,
//! and `eviction.rs` finds the unused ones.
//!
//! Reading a value takes one system call and a checksum. While a read waits for the disk, another thread takes over the tasks of its thread.
//! A delete reads the value on every server, and later writes wait for that. Values that share the base of a delta do not move for being unused.
//!
//! Files are only appended to. When a third of them is garbage, the live values of sparse files are copied, a few with each batch of writes.

mod eviction;
mod mover;
#[cfg(test)]
mod tests;
mod writer;

pub(crate) use self::mover::ValueMover;
pub(crate) use self::writer::{ValueFiles, ValueLimits};
