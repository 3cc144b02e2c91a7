//! The files of local volumes, and their backups in the format of restic.
//!
//! - `tree`: reads, writes and mirrors directories that pods control
//! - `repository`: backups, restores and pruning. No type of `rustic_core` leaves it, so its generic code is compiled once

pub mod repository;
pub mod tree;

#[cfg(test)]
test_support::sandbox!(
    "tree::tests::cases::mounts_are_left_out" => "mount a file system",
);
