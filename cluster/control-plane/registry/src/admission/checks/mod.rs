//! Checks that are no plugins, and cannot be disabled.

pub(crate) mod admin_access;
pub(crate) mod claim_status;
pub(crate) mod cluster_settings;
pub(crate) mod definition;
pub(crate) mod escalation;
pub(crate) mod left_objects;
pub(crate) mod own_annotations;
pub(crate) mod service_addresses;
pub(crate) mod service_families;
