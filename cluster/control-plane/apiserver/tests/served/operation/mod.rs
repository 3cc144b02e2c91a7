//! Servers as an administrator sees them: replicas, health, metrics, a full store and earlier releases.

mod earlier_releases;
mod full_store;
mod health;
mod idle;
pub(crate) mod monitoring;
mod replicas;
mod store_administration;
