//! Interfaces to the host: its address, network namespaces, processes and their inherited state, capabilities, readiness
//! notification, the caller of sudo, a private `/run`, AppArmor, the container around a local cluster, the user's proxy and logins.

pub mod address;
pub mod apparmor;
pub mod caller;
pub mod container;
pub mod inherited;
pub mod mounts;
pub mod netns;
pub mod notify;
pub mod private_run;
pub mod privilege;
pub mod process;
pub mod process_record;
pub mod reexec;
pub mod server_access;
pub mod services;
pub mod user_settings;
