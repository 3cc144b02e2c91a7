//! Reading and writing of API objects: the way between a decoded request and the replicated store.
//!
//! Invariants:
//! - A write passes through these types in order, and no stage can be skipped: `Decoded -> Admitted -> Valid ->
//!   Committed` ([`pipeline`]).
//! - A write's transaction is conditional on everything that its decision was based on, so a slightly old view is safe.
//! - A write is acknowledged only after the store has applied it.
//! - Objects are only accessible through [`storage`], which encrypts and decrypts them.
//!
//! Map, from the store up:
//! - `encryption`: encryption at rest; `storage`: the only access to the store, and renewals of Leases; `keys`: keys of
//!   the cluster for encryption at rest, and reencryption
//! - `served`: served resources, with discovery and OpenAPI documents; `series`: metrics of deleted objects
//! - `webhook`: webhook requests; `outbound`: services that configuration files name; `reload`: changed configuration files
//! - `convert`: conversion between the stored and the requested version
//! - `write`: a write and what its stages share; `request`: the client's request, with its warnings, waiting times and CPU load
//! - `service_ranges`: ranges of cluster IPs; `alloc`: cluster IPs and node ports; `authorization`: authorization
//!   checks; `admission`: admission plugins, webhooks and policies
//! - `pipeline`: stages of a write, from the decoded object to the transaction; `failure`: store errors as Kubernetes statuses

#![forbid(unsafe_code)]

pub mod admission;
pub mod alloc;
pub mod authorization;
pub mod convert;
pub mod encryption;
pub mod failure;
pub mod keys;
pub mod outbound;
pub mod pipeline;
pub mod reload;
pub mod request;
pub mod series;
pub mod served;
mod service_ranges;
pub mod storage;
pub mod webhook;
pub mod write;
