//! Kinds that decide where pods run, and which resources they get.

pub(crate) mod device;
pub(crate) mod limits;
pub(crate) mod pod_group;
pub(crate) mod priority_class;
pub(crate) mod runtime_class;
