//! Limits on the rate and the concurrency of each client's requests, counted as nginx does.

use crate::config::Limit;
use lru::LruCache;
use parking_lot::Mutex;
use std::{
    collections::{HashMap, hash_map::Entry},
    hash::{BuildHasher, RandomState},
    net::IpAddr,
    sync::Arc,
    time::Instant,
};

/// Pairs of route and client whose rates are kept. The least recently seen is forgotten.
const CLIENTS: usize = 1 << 18;

/// A route's hash, and a client.
type Key = (u64, IpAddr);
type InProgress = Arc<Mutex<HashMap<Key, u32>>>;

pub struct Limiter {
    hasher: RandomState,
    /// Time of the last admitted request, and the excess over the rates per second and per minute.
    rates: Mutex<LruCache<Key, (Instant, [f64; 2])>>,
    in_progress: InProgress,
}

/// Counts a request until it is dropped.
pub struct Permit(InProgress, Key);

impl Limiter {
    pub fn new() -> Self {
        // Without a capacity, the cache reserves no memory.
        Self { hasher: RandomState::new(), rates: LruCache::unbounded().into(), in_progress: Arc::default() }
    }

    /// The error is the status of the response.
    pub fn admit(
        &self,
        limit: &Limit,
        route: &str,
        client: IpAddr,
        now: Instant,
    ) -> Result<Option<Permit>, u16> {
        if limit.exempt.iter().any(|range| range.contains(&client)) {
            return Ok(None);
        }
        let key = (self.hasher.hash_one(route), client);
        if (limit.per_second > 0 || limit.per_minute > 0) && !self.is_within_rates(limit, key, now) {
            return Err(limit.statuses[1]);
        }
        if limit.connections == 0 {
            return Ok(None);
        }
        let mut in_progress = self.in_progress.lock();
        let count = in_progress.entry(key).or_default();
        if *count >= limit.connections {
            return Err(limit.statuses[0]);
        }
        *count += 1;
        Ok(Some(Permit(self.in_progress.clone(), key)))
    }

    fn is_within_rates(&self, limit: &Limit, key: Key, now: Instant) -> bool {
        let (mut rates, mut excesses) = (self.rates.lock(), [0.0; 2]);
        if let Some((last, earlier)) = rates.get(&key) {
            let seconds = now.saturating_duration_since(*last).as_secs_f64();
            let periods = [(limit.per_second, seconds), (limit.per_minute, seconds / 60.0)];
            for (index, (rate, periods)) in periods.into_iter().enumerate().filter(|(_, (rate, _))| *rate > 0)
            {
                excesses[index] = (earlier[index] - f64::from(rate) * periods + 1.0).max(0.0);
                if excesses[index] > f64::from(rate) * f64::from(limit.burst_factor) {
                    return false;
                }
            }
        }
        rates.put(key, (now, excesses));
        if rates.len() > CLIENTS {
            rates.pop_lru();
        }
        true
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if let Entry::Occupied(mut count) = self.0.lock().entry(self.1) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_burst_is_admitted_and_then_the_rate() {
        let limit = Limit {
            connections: 0,
            per_second: 2,
            per_minute: 3,
            burst_factor: 5,
            exempt: vec![],
            statuses: [503, 429],
        };
        let limiter = Limiter::new();
        let start = Instant::now();
        let admitted = |route, client: u8, seconds| {
            let now = start + Duration::from_secs(seconds);
            (0..100).filter(|_| limiter.admit(&limit, route, [10, 0, 0, client].into(), now).is_ok()).count()
        };
        assert_eq!([0, 1, 10, 21, 1000].map(|seconds| admitted("a", 1, seconds)), [11, 2, 3, 1, 11]);
        assert_eq!((admitted("b", 1, 1000), admitted("a", 2, 1000)), (11, 11));
    }
}
