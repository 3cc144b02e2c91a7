//! Requests to the API while the cluster starts.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};

const API_TIMEOUT: Duration = Duration::from_secs(30);

/// Repeats requests to the API until they succeed: the servers may be electing a leader. Blocking.
pub fn retry<T>(requests: impl AsyncFn() -> Result<T>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let deadline = Instant::now() + API_TIMEOUT;
        loop {
            let result = tokio::time::timeout(API_TIMEOUT, requests()).await.context("no response").flatten();
            if result.is_ok() || Instant::now() > deadline {
                return result;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
}
