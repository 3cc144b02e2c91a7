//! The kinds of Kubernetes: their defaults and validation, the decisions of admission, and the documents that describe them.
//!
//! The crate `api` is the engine that applies these rules, and its invariants hold here too. Crates that only read
//! objects must not import this one, so that a changed rule does not rebuild them.
//!
//! - `definitions`: one file for each built-in kind; [`resource_set`]: the served resources
//! - [`admission`]: decisions of plugins and policies
//! - [`discovery`], [`openapi`]: the documents that describe a resource set
//!
//! A new built-in kind needs a file, `definitions/SUBJECT/NAME.rs`, and a line in each table that applies:
//! - [ ] the file: a `Builtin` with group, version, names, scope, subresources, printer columns and selectable fields
//!   (`field=path` if the path differs from the name, `field@index` if the stored version has another name for it),
//!   and its `Strategy`: defaults, fields kept on create and update, validation, warnings
//! - [ ] `definitions::TABLE`: the served kinds
//! - [ ] in `api`, `schema/builtin/kinds.rs`: its type in k8s-openapi
//! - [ ] in `api`, `schema/builtin/marker_table.rs`: list types and keys, merge keys and defaults, which k8s-openapi does not contain
//! - [ ] in `api`, `protobuf/table.rs`: numbers and types of its fields
//! - [ ] in `api`, `writes/managed/reset.rs`: fields that writes to the object and to `status` cannot own
//! - [ ] `tests/definitions`: a row per rule, with Kubernetes' message
//!
//! Routes, tables, discovery, OpenAPI and watches are derived.

pub mod admission;
mod definitions;
pub mod discovery;
pub mod openapi;
pub mod resource_set;

pub use definitions::{
    CronSchedule, CronTimes, api_objects, default_pod_template, qos_class, time_zones,
    validate_service_addresses,
};
pub use resource_set::ResourceSet;
