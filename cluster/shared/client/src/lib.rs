//! Client library of the cluster's own components: one client type (`kube::Client`), whether the API server is in
//! the same process or behind TLS on another machine, and the building blocks of controllers.
//!
//! Invariants
//! - A component does not depend on its transport: [`connect`] and [`in_process`] return the same type.
//! - A [`Cache`] is an ordered, gap-free copy of one resource: readers see one past revision of the server, never
//!   a mixture of several. A component can store the result of its own write at once ([`Cache::record_write`]), so
//!   that it never acts on a state older than its own last action.
//! - A [`Queue`] gives a key to one worker at a time, and never loses a request to process a key.
//! - Writes of a leader carry its epoch ([`with_epoch`]): a deposed leader cannot write.
//! - Callers pass names as they are. [`Api`], [`Requests`] and [`CacheBuilder::named`] encode them.
//! - A [`Recorder`] never blocks its caller.
//!
//! Map
//! - `connect.rs` the TLS client with several servers; `transport.rs` its failover and detour;
//!   `connection.rs` one connection; `stream.rs` the stream below TLS
//! - `cache.rs` watch-driven caches; `store.rs` the state of a running one; `contents.rs` its objects and indexes;
//!   `entry.rs` one object, decoded or packed; `settings.rs` its settings and its start;
//!   `reflector.rs` the watch that fills it; `changes.rs` streams of changes; `disk.rs` copies on disk, for a start
//!   without a server; `object.rs` keys, revisions and erased type of objects
//! - `codec.rs` JSON decoders and encoders of the kinds; `lenient.rs` decoding of objects that lack required fields
//! - `newer_kinds.rs` kinds that `k8s-openapi` has only in beta versions
//! - `resource_api.rs` requests for the objects of a resource; `names.rs` names in URLs and selectors
//! - `requests.rs` requests that use the decoders and encoders of `codec.rs`
//! - `duplex.rs` a request that stays open in both directions
//! - `wait.rs` waits for a state of one object
//! - `queue.rs` work queues
//! - `elector.rs` leader election over a Lease; `lease_rules.rs` its decisions; `lease_duration.rs` longer Leases for slow holders;
//!   `fenced_client.rs` the client of a leader
//! - `controller_clients.rs` clients that name a controller, or bypass an APIService
//! - `recorder.rs` Events
//! - `machine_probe.rs` probes of the machines of nodes

mod cache;
mod codec;
pub mod connect;
mod election;
mod lenient;
pub mod machine_probe;
mod names;
pub mod newer_kinds;
mod object;
mod queue;
mod recorder;
mod requests;
mod resource_api;

pub use base::lease_heartbeats::LeaseHeartbeats;
pub use cache::changes::{Change, Changes};
pub use cache::entry::Stored;
pub use cache::reflector::WatchHandler;
pub use cache::wait::wait_for_object;
pub use cache::{Cache, CacheBuilder};
pub use codec::{FromJson, ToJson, ToValue};
pub use connect::connection::Detour;
pub use connect::controller_clients::{as_controller, without_aggregation};
pub use connect::duplex::Duplex;
pub use connect::stream::Stream;
pub use connect::{
    ConnectError, Endpoints, Route, Servers, Trust, connect, connect_live, in_process, tls_config,
};
pub use election::elector::{Elector, ElectorConfig, FailedHolder, Leadership, run_while_leading};
pub use election::epoch_client::with_epoch;
pub use names::url_encode;
pub use object::{Cacheable, ObjectKey};
pub use queue::{Queue, QueueMetrics};
pub use recorder::{EventType, Recorder};
pub use requests::{Requests, error_message};
pub use resource_api::Api;

pub use k8s_openapi;
pub use kube;
