//! API machinery: the engine that serves built-in and custom kinds, without IO.
//!
//! Owns schemas, metadata rules, `Status` responses, codecs, patches, server-side apply, selectors, quantities and tables.
//! Every request runs this code, so it is optimised in all builds. The rules of each kind are in the crate `kinds`.
//!
//! Invariants:
//! - Pure: no clock, randomness, files, sockets or tokio. Time, uid and name suffix are passed in [`Ctx`].
//!   Only [`base::deadline`] reads a clock, to cancel work that exceeds its time limit.
//! - The running time of a stage grows with the size of its objects, not with its square: items are looked up in maps
//!   and sets of their identities. Loops over client input call [`base::deadline::check`].
//! - Objects are [`json::Value`]s. A stage never drops fields that it does not own.
//! - Only `writes/scale.rs` and `resource/` have rules for single kinds.
//!
//! Map, in the order of request processing:
//! - [`resource`]: a served resource, and the hooks of a kind (`Strategy`)
//! - [`writes`]: the steps that the API server calls; [`context`]: their inputs besides the object
//! - [`schema`]: structural schemas, and the functions that prune, default and validate by them; [`protobuf`]: that encoding
//! - [`cel`]: parser, type checker, cost estimate and interpreter of CEL
//! - [`responses`]: tables and the version; [`status`], [`field`]: error responses, and validation errors of fields
//! - [`reviews`]: the responses of webhooks
//! - [`json`]: JSON values; [`formats`]: names, quantities and other single values; [`selector`]: label and field selectors
//! - [`meta`]: object metadata; [`pods`]: resources and references of pods; [`user`]: identity of a request's user
//! - [`accessors`]: read the annotations and conditions of any object
//! - [`annotations`]: Trireme's own annotations; [`well_known`]: names that several components share

pub mod accessors;
pub mod annotations;
pub mod cel;
pub mod context;
pub mod field;
pub mod formats;
pub mod json;
pub mod meta;
pub mod pods;
pub mod protobuf;
pub mod resource;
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
pub use responses::release::{kubernetes_version, trireme_version};
pub use status::Status;
pub use user::User;

/// Annotation of a Node with a kubelet: the port of the agent that provides its network.
pub const NETWORK_AGENT_PORT: &str = "trireme.io/network-agent-port";
