//! Real containers, images and shims.

mod cgroup_v2;
mod compatibility;
mod containerd;
mod containers;
mod devices;
mod escapes;
mod hostile;
mod images;
mod machines;
mod rootless;
mod security;
mod sessions;
mod shims;
mod support;
mod survival;

test_support::sandbox!("" => "run containers");
