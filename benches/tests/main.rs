//! Runs the benchmarks at toy size.

mod api;
mod node;
mod scheduling;
mod store;
