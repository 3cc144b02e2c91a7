//! Release of this program; `build.rs` determines its commit.

/// Version and commit, such as `0.2.0+3f2c1a9`.
pub const RELEASE: &str = env!("TRIREME_RELEASE");
