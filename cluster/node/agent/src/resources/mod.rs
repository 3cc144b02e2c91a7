//! The node's CPU, memory and disk: admission of pods, resizes, cgroups, and eviction under pressure.

pub(crate) mod admission;
pub(crate) mod allocation;
pub(crate) mod cgroups;
pub(crate) mod pressure;
