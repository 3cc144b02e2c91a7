//! Single containers: their specification for the runtime, their hooks, probes and disk usage.

pub(crate) mod container_spec;
pub(crate) mod disk_usage;
pub(crate) mod hooks;
pub(crate) mod probe;
