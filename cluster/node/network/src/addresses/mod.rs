//! Address families, ports, and ranges of both. Pure.

pub(crate) mod family;
pub(crate) mod ports;
pub(crate) mod ranges;
pub(crate) mod service_ranges;
