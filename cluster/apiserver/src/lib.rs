//! Kubernetes API server: authentication, authorization, priority and fairness, verbs, watches, discovery and OpenAPI.
//! Admission and storage are in the crate `registry`, certificates and keys in `pki`.
//!
//! Invariants:
//! - A request passes through these types in order, and no stage can be skipped:
//!   `Request -> AuthenticatedRequest -> AuthorizedRequest -> Decoded -> Admitted -> Valid -> Committed`.
//! - A write is acknowledged only after the store has applied it. `WriteError::Unknown` becomes 504 ("may have been
//!   applied"), a rejection without quorum 503 with `Retry-After`.
//! - Reads are linearizable unless the client accepts stale data.
//! - A server that was removed, or has had no contact with a quorum for some seconds, closes its watches and refuses
//!   new ones with 503. It also refuses all reads of objects, those with `resourceVersion=0` included: its state may
//!   be arbitrarily old, and a client that lists here could not watch. As with a kube-apiserver that has lost etcd,
//!   clients go to another server.
//! - The runtime's worker threads also serve Raft: CPU-heavy work runs outside of them (`registry::offload`).
//! - Stored bytes are sent unchanged: a plain JSON read decodes nothing.
//! - A write's transaction is guarded by everything that its decision was based on, so a slightly old view is safe.
//!
//! Map, in the order in which a request passes the modules:
//! - `config`, `start_error`: configuration of a server, errors at start; `service`: start, stop and in-process client
//! - `server`: builds the parts of a server; accept loop, stages of a request, tasks that keep indexes up to date
//! - `request`: path, query, body, content negotiation; `body`, `reply`: responses
//! - `authn`: authentication; `fairness`: priority and fairness; `authz`: authorization; `audit`: audit policy and
//!   backends
//! - `services`: services that the handlers use; `routes`, `non_resource`: routing tables; `call`: a request for a known resource
//! - `verbs`: get, list, watch, create, update, patch, delete; `sub`: bindings, evictions, tokens, reviews; `connect`:
//!   logs, sessions and proxies; `nodes`: connections to agents and pods; `socket`: logs and watches over WebSockets
//! - `stall_monitor`: ends responses whose clients accept no data
//! - `meta`: discovery, OpenAPI, health, metrics; `aggregate`: API aggregation (APIServices)
//! - `encoding_cache`: other forms of recently read objects; `unchanged_applies`: repeated applies without an effect
//! - `heartbeats`: those of nodes; `proxy_wait`: deleted pods wait for nodes and gateways; `peer_messages`: both, outside of the log
//! - `resource_metrics`: `metrics.k8s.io`; `views`: search in logs, usage and causes; `open_requests`: their limits; `console`: its files
//! - `join`: joining servers; `store_administration`: members and snapshots of the store
//! - `encryption`: encryption at rest
//! - `bootstrap`: objects that every cluster has from the start; `running_servers`, `key_reports`: what servers report
//!   about themselves
//! - `metrics`; `version`: version of this server

#![forbid(unsafe_code)]

mod aggregate;
mod audit;
mod authn;
mod authz;
mod body;
mod bootstrap;
mod call;
mod config;
mod connect;
mod console;
mod encoding_cache;
mod encryption;
mod fairness;
mod heartbeats;
mod in_process;
mod join;
mod key_reports;
mod meta;
mod metrics;
mod nodes;
mod non_resource;
mod open_requests;
mod peer_messages;
mod proxy_wait;
mod reply;
mod request;
mod resource_metrics;
mod routes;
mod running_servers;
mod server;
mod service;
mod services;
mod socket;
mod stall_monitor;
mod start_error;
mod store_administration;
mod sub;
mod unchanged_applies;
mod verbs;
mod version;
mod views;

pub use audit::{
    AuditConfig, AuditError, Batching, LogConfig, Mode as AuditMode, Rotation, Truncation, WebhookConfig,
};
pub use authn::AuthenticationError;
pub use authz::AuthorizationError;
pub use body::{ApiBody, BoxError};
pub use config::{Config, TokenReviewVersion, TokenWebhookConfig};
pub use in_process::ApiService;
pub use non_resource::non_resource_routes;
pub use registry::admission::{AdmissionConfig, DefaultTolerations, EventLimits, ImagePolicy};
pub use registry::history::HistoryLimits;
pub use registry::runtime_config::RuntimeConfig;
pub use registry::webhook::WebhookCredentials;
pub use server::check_files;
pub use service::{Apiserver, start};
pub use start_error::StartError;
