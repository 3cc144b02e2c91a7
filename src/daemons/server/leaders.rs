//! Servers that have probably failed.

use tokio_util::sync::CancellationToken;

/// Returns a channel with the ID of the last such member, whose leases others may take before they expire: the previous leader
/// when another member takes over, or a follower whose connection to this leader is lost.
pub(super) fn lost_leaders(
    store: &store::Store,
    stop: CancellationToken,
) -> tokio::sync::watch::Receiver<String> {
    let (sender, receiver) = tokio::sync::watch::channel(String::new());
    let (store, mut leadership) = (store.clone(), store.leadership());
    tokio::spawn(stop.run_until_cancelled_owned(async move {
        let mut last: Option<store::MemberId> = None;
        loop {
            let now = *leadership.borrow_and_update();
            if let Some(old) = last.filter(|old| now.leader.is_some_and(|new| new != *old)) {
                sender.send_replace(old.to_string());
            }
            // A passive member holds no leases. Its short term must not replace the report of the leader that failed.
last = now.leader.filter(|id| !store.status().passive.contains(id)).or(last);
            tokio::select! {
                changed = leadership.changed() => if changed.is_err() { return },
                follower = store.next_disconnected(), if now.is_self => drop(sender.send_replace(follower.to_string())),
            }
        }
    }));
    receiver
}
