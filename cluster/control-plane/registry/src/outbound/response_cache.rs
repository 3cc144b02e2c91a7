//! Cache of a service's responses, each until its expiration. Concurrent requests for the same key share one call.

use std::hash::Hash;
use std::num::NonZeroUsize;
use std::sync::Arc;

use lru::LruCache;
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::Instant;

type Cell<V> = Arc<OnceCell<(V, Instant)>>;

/// Responses by key. The least recently used ones are evicted first.
pub struct ResponseCache<K: Hash + Eq, V>(Mutex<LruCache<K, Cell<V>>>);

impl<K: Hash + Eq, V: Clone> ResponseCache<K, V> {
    pub fn new(capacity: usize) -> Self {
        Self(Mutex::new(LruCache::new(NonZeroUsize::new(capacity).unwrap_or(NonZeroUsize::MIN))))
    }

    /// Returns the cached response, or calls `request` for the response and its expiration. Errors are not cached.
    pub async fn get<E>(
        &self,
        key: K,
        request: impl Future<Output = Result<(V, Instant), E>>,
    ) -> Result<V, E> {
        let cell = self.cell(key);
        let (response, _) = cell.get_or_try_init(|| request).await?;
        Ok(response.clone())
    }

    fn cell(&self, key: K) -> Cell<V> {
        let mut cells = self.0.lock();
        let over = |cell: &Cell<V>| cell.get().is_some_and(|(_, end)| *end <= Instant::now());
        match cells.get(&key).filter(|cell| !over(cell)) {
            Some(cell) => cell.clone(),
            None => {
                let cell = Cell::default();
                cells.put(key, cell.clone());
                cell
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn response_is_cached_until_it_expires() {
        let cache: ResponseCache<&str, u32> = ResponseCache::new(2);
        let requests = AtomicU32::new(0);
        let request = || async {
            tokio::task::yield_now().await;
            let n = requests.fetch_add(1, Ordering::SeqCst);
            Ok::<_, Infallible>((n, Instant::now() + Duration::from_secs(10)))
        };
        let both = tokio::join!(cache.get("a", request()), cache.get("a", request()));
        assert_eq!(both, (Ok(0), Ok(0)));
        tokio::time::advance(Duration::from_secs(11)).await;
        assert_eq!(cache.get("a", request()).await, Ok(1));
        let failed: Result<u32, &str> = cache.get("b", async { Err("no") }).await;
        assert_eq!((failed, cache.get("b", request()).await), (Err("no"), Ok(2)));
    }
}
