//! Release of this program; `build.rs` determines its commit.

/// Version and commit, such as `0.2.0+3f2c1a9`.
pub const RELEASE: &str = env!("TRIREME_RELEASE");

/// `User-Agent` of the requests of commands.
pub const USER_AGENT: &str = concat!("trireme/", env!("TRIREME_RELEASE"));

/// Returns the filter for output that is made for sharing. It knows the messages of this program.
pub fn sharing_filter() -> sharing::Filter {
    sharing::Filter::new(include_str!(concat!(env!("OUT_DIR"), "/literals.txt")))
}
