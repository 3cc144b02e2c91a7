//! Simulated nodes for tests: they are Ready, and their pods become Running, but no container runs.
//!
//! Every Node with the annotation `trireme.io/simulated` is simulated, so tests can add their own. `status` decides what is reported.

mod nodes;
pub mod status;

pub use nodes::run;
