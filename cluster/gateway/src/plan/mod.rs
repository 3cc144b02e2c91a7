//! Planning without I/O: from objects to routing tables, workloads, statuses and warnings.
//!
//! - `objects` is the input, `output` the result; `builder` assembles a routing table; `workload` runs it;
//!   `references` resolves references; `acme` finds the certificates to order
//! - Ingress: `ingresses`; `ingress_table` converts them with `annotations` (the reader) and `nginx` (the supported ones)
//! - Gateway API: `spec` its fields, `status` its conditions; `classes`, `gateways`, `listeners`; `routes` attaches
//!   routes, `rules` converts them with `matches` and `filters`; `backend_tls`

pub mod acme;
mod annotations;
mod backend_tls;
mod builder;
mod classes;
mod filters;
mod gateways;
mod ingress_table;
mod ingresses;
mod listeners;
mod matches;
mod nginx;
mod objects;
mod output;
mod references;
mod routes;
mod rules;
mod spec;
mod status;
pub mod workload;

pub use objects::{GROUP, Kind, Lookup, Snapshot};
pub use output::{Order, Plan, Removal, Warning};
pub use references::{CA_KEY, CERTIFICATE_KEY, PRIVATE_KEY};
pub use status::StatusUpdate;

pub fn plan(snapshot: &Snapshot, lookup: &dyn Lookup) -> Plan {
    let mut plan = Plan::default();
    ingresses::plan(snapshot, lookup, &mut plan);
    gateways::plan(snapshot, lookup, &mut plan);
    plan
}

/// Returns whether a plan needs Secrets, and whether it needs ConfigMaps.
pub fn needs(snapshot: &Snapshot, lookup: &dyn Lookup) -> (bool, bool) {
    let has_gateways = !gateways::served(snapshot, lookup).is_empty();
    let has_acme = ingresses::served(snapshot).any(|ingress| acme::is_requested(&ingress.metadata));
    (has_gateways || ingresses::served(snapshot).next().is_some(), has_gateways || has_acme)
}
