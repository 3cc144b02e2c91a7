//! Planning without I/O: from objects to routing tables, workloads, statuses and warnings.
//!
//! - `objects` is the input, `output` the result; `builder` assembles a routing table within its `budget`; `secrets`
//!   stores it; `workload` runs it; `references` resolves references; `acme` finds the certificates to order
//! - `ingress/`: Ingresses
//! - Gateway API: `spec` its fields, `status` its conditions; `classes`, `gateways`, `listeners`; `routes` attaches
//!   routes, `rules` converts them with `matches` and `filters`; `backend_tls`

pub mod acme;
mod backend_tls;
mod budget;
mod builder;
mod classes;
mod filters;
mod gateways;
pub mod ingress;
mod listeners;
mod matches;
mod objects;
mod output;
mod references;
mod routes;
mod rules;
pub mod secrets;
mod spec;
mod status;
pub mod workload;

pub use builder::current_endpoints;
pub use objects::{Cluster, GROUP, Kind, Lookup, Owners, Snapshot, precedence};
pub use output::{Order, Plan, Removal, Warning};
pub use references::{
    CERTIFICATE_KEY, PRIVATE_KEY, THUMBPRINT_KEY, parse_certificate, trim_config_map, trim_secret,
};
pub use status::StatusUpdate;

pub fn plan(snapshot: &Snapshot, lookup: &dyn Lookup) -> Plan {
    let mut plan = Plan::default();
    ingress::plan(snapshot, lookup, &mut plan);
    gateways::plan(snapshot, lookup, &mut plan);
    plan.files = plan.workloads.iter().map(|workload| secrets::encode(workload, lookup)).collect();
    gateway::pattern::forget_unused();
    plan
}

/// Returns whether a plan needs Secrets, and whether it needs ConfigMaps.
pub fn needs(snapshot: &Snapshot, lookup: &dyn Lookup) -> (bool, bool) {
    let has_gateways = !gateways::served(snapshot, lookup).is_empty();
    let has_ingresses = ingress::served(snapshot).next().is_some();
    let has_references = ingress::served(snapshot).any(|ingress| {
        let mut keys = ingress.metadata.annotations.iter().flatten().map(|(key, _)| key);
        acme::is_requested(&ingress.metadata)
            || keys.any(|key| key.ends_with("custom-headers") || key.ends_with("set-headers"))
    });
    (
        has_gateways || has_ingresses,
        has_gateways || has_references || (has_ingresses && ingress::has_parameters(snapshot)),
    )
}
