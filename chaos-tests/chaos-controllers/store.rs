//! Store of the API in memory, set up for deterministic runs.

use std::sync::Arc;

use fake_api::{Settings, Store};

use crate::clock;
use crate::rng::SimRng;

/// Returns an empty store on simulated time.
pub fn simulated_store(default_toleration_s: u64) -> Arc<Store> {
    Store::new(Settings {
        default_toleration_s,
        // No controller depends on Events.
        stores_events: false,
        clock: clock::now,
        random: |revision| SimRng::new(revision, "name").next_u64(),
    })
}
