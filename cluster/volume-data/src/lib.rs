//! The files of local volumes, and their backups in the format of restic.

pub mod tree;

#[cfg(test)]
test_support::sandbox!(
    "tree::tests::cases::mounts_are_left_out" => "mount a file system",
);
