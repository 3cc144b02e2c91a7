//! Small parts that daemons and commands share: files, settings, output, signals.

pub mod allocator;
pub mod config;
pub mod data_dir;
pub mod families;
pub mod help;
pub mod http_server;
pub mod image_api;
pub mod kubeconfig;
pub mod log_archive;
pub mod logging;
pub mod private_files;
pub mod progress;
pub mod release;
pub mod report;
pub mod requests;
pub mod restart_request;
pub mod signals;
pub mod tips;

pub use terminal::{confirm, duration, errors, output};
