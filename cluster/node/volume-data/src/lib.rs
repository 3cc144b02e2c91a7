//! Backups of local volumes in the format of restic: backups, restores and pruning.
//!
//! No type of `rustic_core` leaves this crate, so its generic code is compiled once.

pub mod repository;
