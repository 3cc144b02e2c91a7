//! Timing of commit notifications to followers.
//!
//! The next log entries include the commit index. If entries follow each other closely, a commit waits for them,
//! which saves both sides a message and its response. It does not wait long, and not at all if the follower has a
//! caller that waits for it.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{Stream, StreamExt};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::peer::raft_messages::AppendRequest;

/// Longest wait for further entries. If entries are further apart than this, a commit does not wait at all.
const MAX_DELAY: Duration = Duration::from_millis(1);

/// Stream of requests to one follower, with fewer separate commits.
pub(super) struct DelayedCommits<S> {
    input: S,
    /// The input has ended.
    ended: bool,
    /// Notified when the follower waits for a commit.
    commit_wanted: Arc<Notify>,
    /// Time of the last entries, and the interval between them and those before.
    last_entries_at: Instant,
    entry_interval: Duration,
}

impl<S: Stream<Item = AppendRequest> + Unpin> DelayedCommits<S> {
    pub(super) fn new(input: S, commit_wanted: Arc<Notify>) -> Self {
        DelayedCommits {
            input,
            ended: false,
            commit_wanted,
            last_entries_at: Instant::now(),
            entry_interval: Duration::MAX,
        }
    }

    pub(super) async fn next(&mut self) -> Option<AppendRequest> {
        if self.ended {
            return None;
        }
        let mut request = self.input.next().await?;
        let until = Instant::now() + MAX_DELAY;
        while request.entries.is_empty() && self.entry_interval < MAX_DELAY {
            let input = &mut self.input;
            let commit_wanted = &self.commit_wanted;
            let wanted = async {
                commit_wanted.notified().await;
                // Tasks that are ready to run may produce the next entries.
                tokio::task::yield_now().await;
            };
            tokio::select! {
                biased;
                next = input.next() => match next {
                    // It includes the commit index of the request before.
                    Some(next) => request = next,
                    // A single request, not a commit within a stream: nothing follows, so it is sent at once.
                    None => {
                        self.ended = true;
                        return Some(request);
                    }
                },
                () = wanted => return Some(request),
                () = tokio::time::sleep_until(until) => return Some(request),
            }
        }
        if !request.entries.is_empty() {
            let now = Instant::now();
            self.entry_interval = now - self.last_entries_at;
            self.last_entries_at = now;
        }
        Some(request)
    }
}

#[cfg(test)]
mod tests {
    use openraft::vote::RaftLeaderId as _;
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::UnboundedReceiverStream;

    use super::*;
    use crate::raft::{Entry, LeaderId, LogId, Payload, Vote};

    type Sender = mpsc::UnboundedSender<AppendRequest>;

    fn request(commit: u64, entries: u64) -> AppendRequest {
        let id = |index| LogId::new(LeaderId::new(1, 1), index);
        let entry = |index| Entry { log_id: id(index), payload: Payload::Blank };
        AppendRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: None,
            leader_commit: Some(id(commit)),
            entries: (1..=entries).map(entry).collect(),
        }
    }

    /// Returns the commit index and the number of entries of a request.
    fn summary(request: Option<AppendRequest>) -> Option<(u64, usize)> {
        let request = request?;
        Some((request.leader_commit?.index, request.entries.len()))
    }

    /// Returns a stream that has passed on two requests with entries, `entry_interval` apart.
    async fn after_entries(
        entry_interval: Duration,
    ) -> (Sender, Arc<Notify>, DelayedCommits<UnboundedReceiverStream<AppendRequest>>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        let commit_wanted = Arc::new(Notify::new());
        let mut requests = DelayedCommits::new(UnboundedReceiverStream::new(receiver), commit_wanted.clone());
        for commit in [1, 2] {
            tokio::time::sleep(entry_interval).await;
            sender.send(request(commit, 1)).expect("the receiver exists");
            requests.next().await.expect("a request");
        }
        (sender, commit_wanted, requests)
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_is_sent_with_entries_that_follow_closely() {
        let (sender, _commit_wanted, mut requests) = after_entries(Duration::ZERO).await;
        sender.send(request(3, 0)).expect("the receiver exists");
        let follow = async {
            tokio::task::yield_now().await;
            sender.send(request(4, 1)).expect("the receiver exists");
        };
        let (next, ()) = tokio::join!(requests.next(), follow);
        assert_eq!(summary(next), Some((4, 1)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_waits_briefly_and_only_while_entries_are_frequent() {
        for (entry_interval, waits) in [(Duration::ZERO, true), (MAX_DELAY * 2, false)] {
            let (sender, _commit_wanted, mut requests) = after_entries(entry_interval).await;
            let sent = Instant::now();
            sender.send(request(3, 0)).expect("the receiver exists");
            assert_eq!(summary(requests.next().await), Some((3, 0)));
            assert_eq!(!sent.elapsed().is_zero(), waits, "after {entry_interval:?}");
            assert!(sent.elapsed() <= MAX_DELAY * 2);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_that_a_follower_waits_for_is_sent_at_once() {
        let (sender, commit_wanted, mut requests) = after_entries(Duration::ZERO).await;
        let sent = Instant::now();
        sender.send(request(3, 0)).expect("the receiver exists");
        commit_wanted.notify_one();
        assert_eq!(summary(requests.next().await), Some((3, 0)));
        assert!(sent.elapsed().is_zero());
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_request_is_sent_at_once() {
        let (sender, _commit_wanted, mut requests) = after_entries(Duration::ZERO).await;
        let sent = Instant::now();
        sender.send(request(3, 0)).expect("the receiver exists");
        drop(sender);
        assert_eq!(summary(requests.next().await), Some((3, 0)));
        assert!(sent.elapsed().is_zero());
        assert_eq!(summary(requests.next().await), None);
    }
}
