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
//! - The definition of a kind is in its own file under `kinds/`; only `scale.rs` and `resource/` have rules for single kinds.
//!
//! Map of the files, in the order of request processing:
//! - [`resource_set`], [`resource`]: the served resources, and the hooks of a kind (`Strategy`)
//! - [`pipeline`]: the stages that the API server calls; [`context`]: their inputs besides the object
//! - [`codec`]: decoding and encoding of objects; [`protobuf`]: protobuf encoding of the built-in kinds;
//!   [`conversion`]: conversion of custom resources between versions; [`byte_string`], [`pem`]: base64 byte values
//!   and PEM data; [`json_reader`]: parts of JSON text, without parsing it to values; [`json_value`]: JSON text to
//!   values and back
//! - [`kinds`]: one file per built-in kind or small family of kinds
//! - [`meta`], `metadata_rules`: object metadata, and its rules in requests
//! - `size_limits`: limits of lists in objects; [`reserved_addresses`]: addresses that Services must not use
//! - [`delete`], [`scale`], [`replacement`]: deletion, the scale subresource, pods that are replaced before their eviction
//! - [`schema`]: structural schemas, and the functions that prune, default and validate by them; [`pattern`]: regular
//!   expressions of users; [`go_regex`]: their syntax in Go
//! - [`patch`]: JSON patch, merge patch, strategic merge patch
//! - [`managed`]: managedFields and server-side apply
//! - [`cel`]: CEL: parser, type checker, cost estimate, interpreter; [`admission_expressions`]: variables of admission
//!   expressions; [`policy`]: admission policies and match conditions
//! - [`selector`], [`duration`]: label and field selectors, durations
//! - [`quantity`], [`amounts`]: resource quantities, alone and by resource name; [`pod_resources`]: effective requests
//!   and limits of a pod, and its QoS class; [`extended_resources`]: those that a DeviceClass provides
//! - [`quota`], [`limit_range`], [`pod_security`]: limits of a namespace: ResourceQuota, LimitRange, Pod Security
//!   Standards
//! - [`node_restriction`], [`pod_references`]: write access of nodes, references from pods to other objects
//! - [`table`], `columns`, `jsonpath`: tables, their columns and cells, JSONPath; [`discovery`], [`openapi`]: discovery
//!   and OpenAPI documents; `release`: the version that clients see
//! - [`status`], [`field`]: error responses, and validation errors of fields
//! - [`user`]: identity of a request's user; [`json`]: JSON values that share their unchanged parts, on
//!   `sorted_map`; [`value`]: access to their fields
//! - [`annotations`]: Trireme's own annotations; [`other_products`]: kinds and annotations of k3s and MetalLB that have no effect
//!
//! A new built-in kind needs a file, `kinds/NAME.rs`, and a line in each table that applies:
//! - [ ] the file: a `Builtin` with group, version, names, scope, subresources, printer columns and selectable fields
//!   (`field=path` if the path differs from the name, `field@index` if the stored version has another name for it),
//!   and its `Strategy`: defaults, fields kept on create and update, validation, warnings
//! - [ ] `kinds::TABLE`: the served kinds; `schema/kinds.rs`: its type in k8s-openapi
//! - [ ] `schema/marker_table.rs`: list types and keys, merge keys and defaults, which k8s-openapi does not contain
//! - [ ] `protobuf/table.rs`: numbers and types of its fields
//! - [ ] `managed/reset.rs`: fields that writes to the object and to `status` cannot own
//! - [ ] `tests/kinds`: a row per rule, with Kubernetes' message
//!
//! Routes, tables, discovery, OpenAPI and watches are derived.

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
