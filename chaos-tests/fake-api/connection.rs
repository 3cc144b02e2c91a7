//! Way from a client to the API, on which a simulation injects its faults.

use std::time::Duration;

use api::Status;
use api::json::Value;
use async_trait::async_trait;
use http::Method;

use crate::store::{Author, Change};

/// Decision about an event of a watch.
pub enum Delivery {
    Now,
    /// The decision is made again after this time.
    Later(Duration),
    /// The watch ends with 410, so that its client lists again.
    Expired,
}

#[async_trait]
pub trait Connection: Send + Sync + 'static {
    fn author(&self) -> Author;

    /// Delays or refuses a request.
    async fn send(&self) -> Result<(), Status>;

    /// Delays or refuses a write that has arrived, before its preconditions are checked.
    async fn commit(&self) -> Result<(), Status> {
        Ok(())
    }

    /// Delays or replaces the response to a request that has made these changes.
    async fn respond(&self, _changes: &[std::sync::Arc<Change>]) -> Result<(), Status> {
        Ok(())
    }

    /// Returns the revision of the first list of a cache, if it is not the current one.
    fn first_list(&self, _plural: &str) -> Option<u64> {
        None
    }

    fn delivery(&self, _change: &Change) -> Delivery {
        Delivery::Now
    }

    /// Responds to a request that is not about stored objects, such as one for an agent.
    async fn forward(&self, _method: &Method, _path: &str) -> Result<Value, Status> {
        Err(Status::no_such_path())
    }
}
