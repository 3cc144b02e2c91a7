//! Real containers, images and shims. Needs root; installs Debian's busybox-static and docker-registry.

mod cgroup_v2;
mod containers;
mod escapes;
mod hostile;
mod images;
mod security;
mod sessions;
mod shims;
mod support;
mod survival;
