//! Authentication, authorization, auditing, keys and the limits of tenants.

mod audit;
mod authentication;
mod authorization;
mod certificates;
mod cluster_info;
mod identity;
mod pod_certificates;
mod pod_identities;
mod privilege_escalation;
mod rotation;
mod route_authorization;
mod scopes;
mod secret_keys;
pub(crate) mod secrets;
mod tenants;
mod tokens;
