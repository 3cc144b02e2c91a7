//! Ingresses, with the meaning that ingress-nginx gives them.
//!
//! - `proxies`: classes, statuses, and one proxy for each class
//! - reading: `annotations` is the reader, `unsupported` judges the rest; `class` has the settings of a class, `settings`
//!   those of an Ingress, with `access`, `backend_protocol`, `balancing` and `snippets/`
//! - converting: `owners` of hosts, and `sharing`; `prepared` has one Ingress with its `paths` and certificates; `backends`; `rules`;
//!   `server_snippet`; `host` orders entries; `listeners` chooses certificates; `table` assembles all
//! - `upgrade`: what a table of an earlier release has allowed across namespaces

mod access;
mod annotations;
mod backend_protocol;
mod backends;
mod balancing;
mod class;
mod host;
mod listeners;
mod owners;
mod paths;
mod prepared;
mod proxies;
mod rules;
mod server_snippet;
mod settings;
mod sharing;
mod snippets;
mod table;
mod unsupported;
pub mod upgrade;

pub use annotations::{Effect, Missing, Verdict};
pub use proxies::{class_name, default_class, has_parameters, plan, served};
pub use settings::read_class;
pub use table::{Input, convert};
