//! API machinery: all rules about API objects, without IO.
//!
//! Owns the kinds (built-in and custom, served by one engine), their schemas, metadata rules, `Status` responses,
//! codecs, defaults, validation, patches, server-side apply, selectors, quantities, tables, discovery and OpenAPI
//! documents.
//!
//! Invariants:
//! - Pure: no clock, randomness, files, sockets or tokio. Time, uid and name suffix are passed in [`Ctx`].
//!   Only [`base::deadline`] reads a clock, to cancel work that exceeds its time limit.
//! - The running time of a stage grows with the size of its objects, not with its square: items are looked up in maps
//!   and sets of their identities. Loops over client input call [`base::deadline::check`].
//! - Objects are [`json::Value`]s. A stage never drops fields that it does not own.
//! - The definition of a kind is in its own file under `kinds/`; only `writes/scale.rs` and `resource/` have rules for single kinds.
//!
//! Map, in the order of request processing:
//! - [`resource_set`], [`resource`]: the served resources, and the hooks of a kind (`Strategy`); [`kinds`]: the built-in kinds
//! - [`writes`]: the steps that the API server calls; [`context`]: their inputs besides the object
//! - [`schema`]: structural schemas, and the functions that prune, default and validate by them; [`protobuf`]: that encoding
//! - [`admission`]: decisions of plugins and policies; [`cel`]: parser, type checker, cost estimate and interpreter of CEL
//! - [`responses`]: tables, discovery and OpenAPI; [`status`], [`field`]: error responses, and validation errors of fields
//! - [`reviews`]: the responses of webhooks
//! - [`json`]: JSON values; [`formats`]: names, quantities and other single values; [`selector`]: label and field selectors
//! - [`meta`]: object metadata; [`pods`]: resources and references of pods; [`user`]: identity of a request's user
//! - [`accessors`]: read the annotations and conditions of any object
//! - [`annotations`]: Trireme's own annotations; [`well_known`]: names that several components share
//!
//! A new built-in kind needs a file, `kinds/SUBJECT/NAME.rs`, and a line in each table that applies:
//! - [ ] the file: a `Builtin` with group, version, names, scope, subresources, printer columns and selectable fields
//!   (`field=path` if the path differs from the name, `field@index` if the stored version has another name for it),
//!   and its `Strategy`: defaults, fields kept on create and update, validation, warnings
//! - [ ] `kinds::TABLE`: the served kinds; `schema/builtin/kinds.rs`: its type in k8s-openapi
//! - [ ] `schema/builtin/marker_table.rs`: list types and keys, merge keys and defaults, which k8s-openapi does not contain
//! - [ ] `protobuf/table.rs`: numbers and types of its fields
//! - [ ] `writes/managed/reset.rs`: fields that writes to the object and to `status` cannot own
//! - [ ] `tests/kinds`: a row per rule, with Kubernetes' message
//!
//! Routes, tables, discovery, OpenAPI and watches are derived.

pub mod accessors;
pub mod admission;
pub mod annotations;
pub mod cel;
pub mod context;
pub mod field;
pub mod formats;
pub mod json;
pub mod kinds;
pub mod meta;
pub mod pods;
pub mod protobuf;
pub mod resource;
pub mod resource_set;
pub mod responses;
pub mod reviews;
pub mod schema;
pub mod selector;
pub mod status;
pub mod user;
pub mod well_known;
pub mod writes;

pub use context::Ctx;
pub use field::{FieldError, FieldErrorKind};
pub use resource::Resource;
pub use resource_set::ResourceSet;
pub use responses::release::{kubernetes_version, trireme_version};
pub use status::Status;
pub use user::User;

/// Annotation of a Node with a kubelet: the port of the agent that provides its network.
pub const NETWORK_AGENT_PORT: &str = "trireme.io/network-agent-port";
