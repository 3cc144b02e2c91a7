//! Cache of decrypted objects, so that many readers of a revision decrypt it once.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use lru::LruCache;
use parking_lot::Mutex;
use store::Revision;
use tokio::time::Instant;

/// Limit of the cache in bytes. The least recently used entries are evicted first.
const MAX_BYTES: usize = 4 << 20;
/// Time without a use after which a new entry evicts an old one. Most are of revisions that nobody reads again.
const MAX_IDLE: Duration = Duration::from_secs(60);
/// Maximum size of a cached object in bytes; larger ones are decrypted each time.
const MAX_ENTRY_BYTES: usize = 256 << 10;
/// Memory overhead per entry in bytes.
const ENTRY_OVERHEAD: usize = 160;

type Key = (Arc<str>, Revision);

pub(crate) struct Cache(Mutex<Inner>);

struct Inner {
    entries: LruCache<Key, Entry>,
    bytes: usize,
}

struct Entry {
    bytes: Bytes,
    last_used: Instant,
}

impl Default for Cache {
    fn default() -> Self {
        Self(Mutex::new(Inner { entries: LruCache::unbounded(), bytes: 0 }))
    }
}

impl Cache {
    pub(crate) fn get(&self, key: &Arc<str>, revision: Revision) -> Option<Bytes> {
        let mut inner = self.0.lock();
        let entry = inner.entries.get_mut(&(key.clone(), revision))?;
        entry.last_used = Instant::now();
        Some(entry.bytes.clone())
    }

    pub(crate) fn put(&self, key: &Arc<str>, revision: Revision, bytes: Bytes) {
        if bytes.len() > MAX_ENTRY_BYTES {
            return;
        }
        let cost = |key: &Key, entry: &Entry| key.0.len() + entry.bytes.len() + ENTRY_OVERHEAD;
        let key = (key.clone(), revision);
        let now = Instant::now();
        let entry = Entry { bytes, last_used: now };
        let inner = &mut *self.0.lock();
        inner.bytes += cost(&key, &entry);
        if let Some((old_key, old)) = inner.entries.push(key, entry) {
            inner.bytes -= cost(&old_key, &old);
        }
        while let Some((key, oldest)) = inner.entries.peek_lru()
            && (inner.bytes > MAX_BYTES || now - oldest.last_used > MAX_IDLE)
        {
            inner.bytes -= cost(key, oldest);
            inner.entries.pop_lru();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn least_recently_used_entry_is_evicted_first() {
        let cache = Cache::default();
        let key = |n: usize| Arc::<str>::from(format!("/core/secrets/a/{n}"));
        let large = Bytes::from(vec![b'x'; 200 << 10]);
        for n in 0..40 {
            cache.put(&key(n), 7, large.clone());
            assert!(cache.get(&key(0), 7).is_some(), "used all the time");
        }
        assert!(cache.get(&key(1), 7).is_none());
        assert!(cache.get(&key(39), 7).is_some());
        assert!(cache.get(&key(39), 8).is_none(), "another revision");
        assert!(cache.0.lock().bytes <= MAX_BYTES);
        cache.put(&key(99), 7, Bytes::from(vec![0; MAX_ENTRY_BYTES + 1]));
        assert!(cache.get(&key(99), 7).is_none(), "too large");
    }

    #[tokio::test(start_paused = true)]
    async fn unused_entries_are_evicted_below_the_limit() {
        let cache = Cache::default();
        let key = Arc::from("/a");
        for revision in 1..=4 {
            cache.put(&key, revision, Bytes::new());
            assert!(cache.get(&key, 1).is_some(), "used all the time");
            tokio::time::advance(MAX_IDLE * 2 / 3).await;
        }
        assert_eq!([2, 3].map(|revision| cache.get(&key, revision).is_some()), [false, true]);
    }

    #[test]
    fn repeated_entry_is_counted_once() {
        let cache = Cache::default();
        for _ in 0..3 {
            cache.put(&Arc::from("/a"), 1, Bytes::from_static(b"12345"));
        }
        assert_eq!(cache.0.lock().bytes, 2 + 5 + ENTRY_OVERHEAD);
    }
}
