//! Controllers of namespaces: their deletion, and the usage of their quotas.

pub(crate) mod deletion;
pub(crate) mod resource_quota;
