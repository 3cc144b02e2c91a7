//! Concurrency limit with a total and a maximum per client.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

/// Semaphore with a limit per client address. Clones share the permits.
#[derive(Clone)]
pub struct ClientLimiter {
    max_total: usize,
    max_per_client: usize,
    /// Number of permits in use by each client.
    in_use: Arc<Mutex<HashMap<IpAddr, usize>>>,
}

/// A client's permit; released when dropped.
pub struct Permit {
    limiter: ClientLimiter,
    client: IpAddr,
}

impl ClientLimiter {
    pub fn new(max_total: usize, max_per_client: usize) -> Self {
        Self { max_total, max_per_client, in_use: Arc::default() }
    }

    /// Acquires a permit; `None` if the total or the client's limit is reached.
    pub fn try_acquire(&self, client: IpAddr) -> Option<Permit> {
        let mut in_use = self.in_use.lock();
        if in_use.values().sum::<usize>() >= self.max_total {
            return None;
        }
        let count = in_use.entry(client).or_default();
        if *count >= self.max_per_client {
            return None;
        }
        *count += 1;
        Some(Permit { limiter: self.clone(), client })
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut in_use = self.limiter.in_use.lock();
        if let Some(count) = in_use.get_mut(&self.client) {
            *count -= 1;
            if *count == 0 {
                in_use.remove(&self.client);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_client_cannot_use_all_permits() {
        let limiter = ClientLimiter::new(5, 3);
        let [first, second] = [1, 2].map(|n| IpAddr::from([10, 0, 0, n]));
        let mut permits: Vec<Permit> = (0..9).filter_map(|_| limiter.try_acquire(first)).collect();
        assert_eq!(permits.len(), 3);
        permits.extend((0..9).filter_map(|_| limiter.try_acquire(second)));
        assert_eq!(permits.len(), 5);
        assert!(limiter.try_acquire([10, 0, 0, 3].into()).is_none());
        permits.clear();
        assert!(limiter.in_use.lock().is_empty() && limiter.try_acquire(first).is_some());
    }
}
