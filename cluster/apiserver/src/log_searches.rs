//! Limits the searches of logs that run or follow at the same time. Priority and fairness does not: they are long-running.

use std::sync::{Arc, Weak};

use api::Status;
use parking_lot::Mutex;

const MAX_SEARCHES: usize = 32;
const MAX_SEARCHES_PER_USER: usize = 8;

/// The users of the running searches.
#[derive(Default)]
pub(crate) struct LogSearches(Mutex<Vec<Weak<str>>>);

impl LogSearches {
    /// Counts a search until the returned value is dropped.
    pub(crate) fn acquire(&self, user: &str) -> Result<Arc<str>, Status> {
        let mut running = self.0.lock();
        running.retain(|search| search.strong_count() > 0);
        let own = running.iter().filter_map(Weak::upgrade).filter(|other| **other == *user).count();
        if running.len() >= MAX_SEARCHES || own >= MAX_SEARCHES_PER_USER {
            let message = format!(
                "too many log searches: at most {MAX_SEARCHES} on a server, and {MAX_SEARCHES_PER_USER} of one user"
            );
            return Err(Status::failure(429, "TooManyRequests", message).with_retry_after(1));
        }
        let permit = Arc::from(user);
        running.push(Arc::downgrade(&permit));
        Ok(permit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_user_leaves_room_for_others() {
        let searches = LogSearches::default();
        let take_all = |user| Vec::from_iter(std::iter::from_fn(|| searches.acquire(user).ok()));
        let mut permits = ["a", "b", "c", "d", "e"].map(take_all);
        assert_eq!(permits.each_ref().map(Vec::len), [8, 8, 8, 8, 0]);
        permits[0].pop();
        assert_eq!(take_all("e").len(), 1);
    }
}
