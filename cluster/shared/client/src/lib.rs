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
//! - `connect/` clients over TLS with failover, or in the same process; `machine_probe.rs` probes of the machines of nodes
//! - `cache/` watch-driven caches; `object.rs` keys, revisions and erased type of objects; `queue.rs` work queues
//! - `election/` leader election over a Lease, and the client of a leader; `recorder.rs` Events
//! - `upgrade.rs` annotations that keep what a rule of an earlier release has allowed
//! - `resource_api.rs` requests for the objects of a resource; `names.rs` names in URLs and selectors
//! - `codec.rs` JSON decoders and encoders of the kinds, and `requests.rs` requests that use them; `lenient.rs` decoding of objects
//!   that lack required fields; `newer_kinds.rs` kinds that `k8s-openapi` has only in beta versions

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
pub mod upgrade;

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
pub use queue::{Queue, QueueMetrics, controllers_have_work, end_delays_of_controllers};
pub use recorder::{EventType, Recorder, reference_to};
pub use requests::{Requests, error_message, has_cause};
pub use resource_api::Api;

pub use k8s_openapi;
pub use kube;
