//! Commands that administer a cluster or one machine of it, and then exit.

pub mod admin;
pub mod check;
pub mod config;
pub mod console;
pub mod envtest;
pub mod image;
pub mod logs;
pub mod node;
pub mod rehearse;
pub mod reset;
pub mod status;
pub mod upgrade;
