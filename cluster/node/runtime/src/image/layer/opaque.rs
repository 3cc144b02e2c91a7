//! Opaque directories of layers.

use std::io;
use std::os::fd::OwnedFd;

use rustix::fs::XattrFlags;

use crate::sys::id_map::is_rootless_node;

/// Returns whether a directory is opaque: it hides the content of the directory in lower layers.
pub fn is_opaque(dir: &OwnedFd) -> io::Result<bool> {
    match rustix::fs::fgetxattr(dir, opaque_xattr(), &mut [0u8; 8]) {
        Ok(_) => Ok(true),
        Err(rustix::io::Errno::NODATA | rustix::io::Errno::NOTSUP) => Ok(false),
        Err(e) => Err(e.into()),
    }
}

/// Returns the name of the attribute. Overlays of a node without root have the option `userxattr`.
pub fn opaque_xattr() -> &'static str {
    if is_rootless_node() { "user.overlay.opaque" } else { "trusted.overlay.opaque" }
}

pub fn mark_opaque(dir: &OwnedFd) -> io::Result<()> {
    Ok(rustix::fs::fsetxattr(dir, opaque_xattr(), b"y", XattrFlags::empty())?)
}
