//! Kinds of persistent volumes and their drivers.

pub(crate) mod csi;
pub(crate) mod storage_class;
pub(crate) mod volume_attachment;
pub(crate) mod volume_claim;
mod volume_spec;
mod volume_transfer;
