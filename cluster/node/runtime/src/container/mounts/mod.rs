//! The file systems of a container: its root, volumes, devices and masked paths.

pub(crate) mod declared_volumes;
pub(crate) mod devices;
pub(crate) mod image_volumes;
pub(crate) mod restrict;
pub(crate) mod rootfs;
pub(crate) mod volumes;
