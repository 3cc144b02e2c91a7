//! Interfaces to the host: network namespaces, processes and their inherited state, capabilities, readiness notification.

pub mod inherited;
pub mod mounts;
pub mod netns;
pub mod notify;
pub mod privilege;
pub mod process;
pub mod process_record;
pub mod server_access;
pub mod services;
