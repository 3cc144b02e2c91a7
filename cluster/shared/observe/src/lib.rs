//! Observability that servers and agents share: metrics about objects, search in container logs, series of
//! resource usage, and traces.
//!
//! - `state/` the metrics of kube-state-metrics
//! - `logs/` search in the log files of a node, and in the archive
//! - `usage_series.rs` CPU, memory and network usage of the last day
//! - `trace.rs` spans for OpenTelemetry

pub mod logs;
pub mod state;
pub mod trace;
pub mod usage_series;
