//! Wakes controllers when the cluster's CAs or signing keys change.

use crate::controller::Keys;
use client::ObjectKey;
use futures::StreamExt;
use pki::Pki;

/// Returns `objects()` whenever the cluster's keys change.
pub fn on_key_change(pki: &Pki, objects: impl Fn() -> Vec<ObjectKey> + Send + 'static) -> Keys {
    let changes = futures::stream::unfold(pki.changes(), |mut changes| async move {
        changes.changed().await.ok()?;
        Some(((), changes))
    });
    changes.flat_map(move |()| futures::stream::iter(objects())).boxed()
}
