//! Cache of verified service-account tokens.

use std::num::NonZeroUsize;
use std::sync::Arc;

use api::json::Value;
use lru::LruCache;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};

/// Cache of verified tokens by hash: verifying the signature is the most expensive part of a small request. The bound
/// objects are looked up each time.
pub(crate) struct TokenCache(Mutex<LruCache<[u8; 32], Verified>>);

/// Claims of a verified token, and the generation of the keys that verified it: removing a key invalidates its cached
/// tokens.
struct Verified {
    claims: Arc<Value>,
    keys: u64,
}

const MAX_CACHED_TOKENS: NonZeroUsize = NonZeroUsize::new(4096).expect("not zero");
impl Default for TokenCache {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(MAX_CACHED_TOKENS)))
    }
}

impl TokenCache {
    /// Returns the claims of a token that was verified with these keys.
    pub(super) fn get(&self, hash: &[u8; 32], keys: u64) -> Option<Arc<Value>> {
        self.0.lock().get(hash).filter(|cached| cached.keys == keys).map(|cached| cached.claims.clone())
    }

    pub(super) fn put(&self, hash: [u8; 32], claims: Arc<Value>, keys: u64) {
        self.0.lock().put(hash, Verified { claims, keys });
    }

    /// Removes all tokens, so that each is verified again after a key was removed.
    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }
}

/// Returns the cache key of a token: its SHA-256 hash, so that tokens are not kept in memory.
pub(super) fn token_hash(token: &str) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest(&SHA256, token.as_bytes()).as_ref());
    hash
}
