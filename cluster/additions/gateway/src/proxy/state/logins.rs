//! Basic authentication. Hashes are slow by design: they run beside the requests' threads, one at a time for each
//! namespace, and right passwords are remembered.

use crate::{config::BasicAuth, passwords};
use base64::{Engine, prelude::BASE64_STANDARD_NO_PAD};
use http::HeaderValue;
use lru::LruCache;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use std::{
    collections::HashMap,
    num::NonZeroUsize,
    sync::{Arc, Weak},
};

const REMEMBERED: NonZeroUsize = NonZeroUsize::new(4096).unwrap();

type Turn = tokio::sync::Mutex<()>;

pub struct Logins {
    /// Digests of a hash with its password.
    verified: Mutex<LruCache<[u8; 32], ()>>,
    turns: Mutex<HashMap<String, Weak<Turn>>>,
}

impl Logins {
    pub fn new() -> Self {
        Self { verified: LruCache::new(REMEMBERED).into(), turns: Mutex::default() }
    }

    pub async fn is_valid(
        &self,
        auth: &BasicAuth,
        namespace: &str,
        authorization: Option<&HeaderValue>,
    ) -> bool {
        let Some((user, password)) = authorization.and_then(credentials) else { return false };
        let Some(hash) = auth.users.get(&user).cloned() else { return false };
        let digest: [u8; 32] = Sha256::digest([hash.as_bytes(), b"\n", &password].concat()).into();
        let is_known = || self.verified.lock().get(&digest).is_some();
        if is_known() {
            return true;
        }
        let turn = self.turn(namespace).lock_owned().await;
        // A browser sends several requests at once.
        if is_known() {
            return true;
        }
        let verified = tokio::task::spawn_blocking(move || (passwords::verify(&password, &hash), turn)).await;
        let Ok((true, _turn)) = verified else { return false };
        self.verified.lock().put(digest, ());
        true
    }

    fn turn(&self, namespace: &str) -> Arc<Turn> {
        let mut turns = self.turns.lock();
        turns.get(namespace).and_then(Weak::upgrade).unwrap_or_else(|| {
            let turn = Arc::default();
            turns.retain(|_, turn| turn.strong_count() > 0);
            turns.insert(namespace.to_owned(), Arc::downgrade(&turn));
            turn
        })
    }
}

/// Returns the user and the password.
pub fn credentials(authorization: &HeaderValue) -> Option<(String, Vec<u8>)> {
    let (_, encoded) =
        authorization.to_str().ok()?.split_once(' ').filter(|(s, _)| s.eq_ignore_ascii_case("basic"))?;
    let decoded = BASE64_STANDARD_NO_PAD.decode(encoded.trim().trim_end_matches('=')).ok()?;
    let (user, password) = decoded.split_at(decoded.iter().position(|byte| *byte == b':')?);
    Some((String::from_utf8(user.to_vec()).ok()?, password[1..].to_vec()))
}
