//! Previous leaders of the store.

use tokio_util::sync::CancellationToken;

/// Returns a channel with the ID of the previous leader, updated when another member takes over. The previous leader
/// has usually failed, so others need not wait for its leases to expire.
pub(super) fn lost_leaders(
    store: &store::Store,
    stop: CancellationToken,
) -> tokio::sync::watch::Receiver<String> {
    let (sender, receiver) = tokio::sync::watch::channel(String::new());
    let mut leadership = store.leadership();
    tokio::spawn(async move {
        let mut last = leadership.borrow_and_update().leader;
        while stop.run_until_cancelled(leadership.changed()).await.is_some_and(|changed| changed.is_ok()) {
            let now = leadership.borrow_and_update().leader;
            if let (Some(old), Some(new)) = (last, now)
                && old != new
            {
                sender.send_replace(old.to_string());
            }
            last = now.or(last);
        }
    });
    receiver
}
