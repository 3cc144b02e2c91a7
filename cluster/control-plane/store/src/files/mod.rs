//! The files of a member: its identity, the log, snapshots and value files.

pub(crate) mod member_file;
pub mod offline;
pub(crate) mod snapshot;
pub(crate) mod value_files;
pub(crate) mod wal;
