//! Small parts that daemons and commands share: configuration files, the log, help texts and the allocator.

pub mod allocator;
pub mod config;
pub mod heap_profile;
pub mod help;
pub mod image_api;
pub mod log_archive;
pub mod logging;
pub mod release;
pub mod restart_request;
mod task_warnings;
pub mod tips;
