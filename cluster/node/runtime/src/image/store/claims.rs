//! Claims: protect layers and blobs that are about to be used from garbage collection.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::Store;

/// Number of claims of each layer (by directory name) or blob (by digest).
pub type Claims = Mutex<HashMap<String, usize>>;

/// Protects some layers and blobs from garbage collection until it is dropped.
pub struct Claim {
    claims: Arc<Claims>,
    names: Vec<String>,
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut claims = self.claims.lock();
        for name in &self.names {
            if let Some(count) = claims.get_mut(name) {
                *count -= 1;
                if *count == 0 {
                    claims.remove(name);
                }
            }
        }
    }
}

impl Store {
    /// Claims layers (by the digests of their content) and blobs, which need not exist yet.
    pub fn claim<'a>(&self, digests: impl IntoIterator<Item = &'a String>) -> Claim {
        let mut names = Vec::new();
        for digest in digests {
            // The digest does not show whether it belongs to a layer or a blob.
            names.extend([digest.clone(), Store::layer_name(digest).to_owned()]);
        }
        let mut claims = self.claims.lock();
        for name in &names {
            *claims.entry(name.clone()).or_default() += 1;
        }
        Claim { claims: self.claims.clone(), names }
    }
}
