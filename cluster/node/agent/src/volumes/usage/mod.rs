//! Measures and limits the disk space of directories.

pub(crate) mod meter;
pub mod quota;
pub(crate) mod walk;
