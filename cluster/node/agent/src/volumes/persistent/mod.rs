//! Persistent volumes: claims, and the drivers for CSI, iSCSI, NFS and local disks.

mod by_claim;
pub(crate) mod claims;
pub mod csi;
mod disks;
mod expand;
pub(crate) mod external;
mod file_system;
pub(crate) mod in_use;
pub mod iscsi;
pub(crate) mod local_device;
pub(crate) mod local_volume;
pub(crate) mod nfs;
mod programs;
pub(crate) mod single_pod;
