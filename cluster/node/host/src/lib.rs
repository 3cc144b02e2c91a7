//! The machine on which a server, an agent or a command runs.
//!
//! - Files: [`data_dir`], [`private_files`], [`member_file`], [`server_access`], [`mounts`], [`private_run`]
//! - Processes: [`process`], [`signals`]; as services: [`services`], [`notify`]
//! - Permissions: [`privilege`], [`caller`], [`apparmor`], [`container`]
//! - Network: [`address`], [`name_servers`], [`netns`], [`http_server`]
//! - [`user_settings`]: the user's proxy, registries and logins

pub mod address;
pub mod apparmor;
pub mod caller;
pub mod container;
pub mod data_dir;
pub mod http_server;
pub mod member_file;
pub mod mounts;
pub mod name_servers;
pub mod netns;
pub mod notify;
pub mod private_files;
pub mod private_run;
pub mod privilege;
pub mod process;
pub mod server_access;
pub mod services;
pub mod signals;
pub mod user_settings;

#[cfg(test)]
test_support::sandbox!(
    "netns::tests::" => "create namespaces",
);
