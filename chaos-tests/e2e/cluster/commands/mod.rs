//! Steps about the commands of a local cluster, and their errors.

pub(crate) mod contexts;
pub(crate) mod errors;
pub(crate) mod files;
pub(crate) mod foreground;
pub(crate) mod interruption;
pub(crate) mod kind_file;
pub(crate) mod kubelet_process;
pub(crate) mod names;
pub(crate) mod own_images;
pub(crate) mod rootless;
pub(crate) mod saved;
pub(crate) mod selection;
