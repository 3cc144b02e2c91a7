//! The seeds of the digests' keys. A rotation of the servers' CA changes the seed, and can also cause a failover.

use parking_lot::Mutex;
use pki::Pki;
use std::sync::Arc;

/// The seeds that this server has had since its start, also while it was not the leader.
#[derive(Clone)]
pub(super) struct Seeds {
    pub pki: Pki,
    seen: Arc<Mutex<Vec<[u8; 32]>>>,
}

impl Seeds {
    pub fn follow(pki: Pki) -> Self {
        let mut changes = pki.changes();
        let seeds = Self { pki, seen: Arc::default() };
        seeds.current();
        let follower = seeds.clone();
        tokio::spawn(async move {
            while changes.changed().await.is_ok() {
                follower.current();
            }
        });
        seeds
    }

    /// Returns the present seed, and remembers it.
    pub fn current(&self) -> [u8; 32] {
        let seed = self.pki.encryption_seed();
        let mut seen = self.seen.lock();
        if !seen.contains(&seed) {
            seen.push(seed);
        }
        seed
    }

    pub fn other_than(&self, seed: [u8; 32]) -> Vec<[u8; 32]> {
        self.seen.lock().iter().copied().filter(|other| *other != seed).collect()
    }
}
