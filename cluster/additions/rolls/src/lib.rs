//! Rolls Deployments, StatefulSets and DaemonSets that ask for it when their ConfigMaps or Secrets (sources) change.
//!
//! An annotation of the workload has a digest of each source. One patch updates it and the stamp of the pod template, so a
//! change causes one roll, whichever leader finds it. The API server keeps both when a workload is replaced.
//!
//! Invariants, also across a failover:
//! - A roll starts only when the one before it has finished or is stuck.
//! - The last change is never lost: its source differs from the annotation until the pod template has changed.
//!
//! Map: `workload` has the three kinds, `settings` reads the annotations of a workload, `sources` caches the sources, `progress` follows
//! the last roll, `plan` decides, and `controller` acts. `seeds` has the secrets behind the digests. `reloader` detects Stakater's Reloader.
//! `annotations` is the part in the API server.

mod annotations;
pub mod controller;
mod plan;
mod progress;
mod reloader;
mod seeds;
mod settings;
mod sources;
#[cfg(test)]
mod tests;
mod workload;

pub use annotations::register;
pub use controller::{NAME, controller};
