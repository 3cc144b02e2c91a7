//! Earlier versions of objects whose encryption key was removed.
//!
//! Administrators remove a key when no current object needs it, but the store's history can still have versions that do. These
//! count as compacted, so that clients list again instead of repeating a request that cannot succeed.

use api::Status;
use registry::encryption::DecryptError;
use registry::storage::{Revision, Store};

/// Returns the status of a failed read at `revision`: 410 if a key is missing that the current object does not need.
pub(super) async fn status(store: &Store, revision: Revision, error: DecryptError) -> Status {
    if let DecryptError::KeyUnavailable { key, .. } = &error
        && let Ok(view) = store.local_view().await
        && view.get(key).is_none_or(|current| current.check_key().is_ok())
    {
        return Status::expired(format!("too old resource version: {revision}"));
    }
    error.into()
}
