//! Limits the number of open requests that hold no seat of priority and fairness, or only for their start.

use std::collections::HashMap;
use std::sync::Arc;

use api::well_known::NODE_NAME_EXTRA;
use api::{Status, User};
use parking_lot::Mutex;

/// The limits of one server.
pub(crate) struct OpenRequests {
    pub log_searches: Limit,
    /// Requests for `why`. Each has a thread.
    pub examinations: Limit,
    watches: Limit,
    /// Logs, exec, attach, port-forward and proxy.
    connections: Limit,
}

impl Default for OpenRequests {
    fn default() -> Self {
        Self {
            log_searches: Limit::new("log searches", Some(32), 8),
            examinations: Limit::new("examinations", Some(32), 8),
            watches: Limit::new("watches", None, 10_000),
            connections: Limit::new("connections to pods and nodes", None, 5000),
        }
    }
}

impl OpenRequests {
    /// Counts a long-running request, except those of administrators, nodes and the control plane. The pods of a namespace
    /// are counted for each node, so that a DaemonSet works in a cluster of any size.
    pub(crate) fn acquire_long_running(&self, verb: &str, user: &User) -> Result<Option<Permit>, Status> {
        let is_component =
            [api::user::CONTROLLER_MANAGER, "system:kube-scheduler"].contains(&user.name.as_str());
        if is_component || user.is_in("system:masters") || user.node().is_some() {
            return Ok(None);
        }
        let node = user.extra.get(NODE_NAME_EXTRA).and_then(|names| names.first()).map_or("", String::as_str);
        let limit = if verb == "watch" { &self.watches } else { &self.connections };
        limit.acquire_as(format!("{} {node}", tenant(user))).map(Some)
    }
}

/// Limit of one kind of request.
pub(crate) struct Limit {
    what: &'static str,
    max_total: Option<usize>,
    max_per_user: usize,
    open: Arc<Mutex<Counts>>,
}

#[derive(Debug, Default)]
struct Counts {
    total: usize,
    by_user: HashMap<String, usize>,
}

/// Counts a request until it is dropped.
#[derive(Debug)]
pub(crate) struct Permit {
    open: Arc<Mutex<Counts>>,
    user: String,
}

impl Limit {
    fn new(what: &'static str, max_total: Option<usize>, max_per_user: usize) -> Self {
        Self { what, max_total, max_per_user, open: Arc::default() }
    }

    /// Counts a request of a user. The error is 429 with the limit.
    pub(crate) fn acquire(&self, user: &User) -> Result<Permit, Status> {
        self.acquire_as(tenant(user))
    }

    fn acquire_as(&self, user: String) -> Result<Permit, Status> {
        let mut open = self.open.lock();
        let exceeded = match self.max_total {
            _ if open.by_user.get(&user).is_some_and(|own| *own >= self.max_per_user) => {
                format!("{} of one user, or of the service accounts of one namespace", self.max_per_user)
            }
            Some(max) if open.total >= max => format!("{max} on a server"),
            _ => {
                open.total += 1;
                *open.by_user.entry(user.clone()).or_default() += 1;
                return Ok(Permit { open: self.open.clone(), user });
            }
        };
        Err(Status::failure(429, "TooManyRequests", format!("too many {}: at most {exceeded}", self.what))
            .with_retry_after(1))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut open = self.open.lock();
        open.total -= 1;
        match open.by_user.get_mut(&self.user) {
            Some(own @ 2..) => *own -= 1,
            _ => _ = open.by_user.remove(&self.user),
        }
    }
}

/// Returns the name under which a user is counted. A tenant can create any number of service accounts.
fn tenant(user: &User) -> String {
    match user.service_account() {
        Some((namespace, _)) => format!("system:serviceaccounts:{namespace}"),
        None => user.name.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_user_leaves_room_for_others() {
        let searches = OpenRequests::default().log_searches;
        let take_all =
            |name| Vec::from_iter(std::iter::from_fn(|| searches.acquire(&User::new(name, &[])).ok()));
        let mut permits =
            ["a", "system:serviceaccount:n:x", "system:serviceaccount:n:y", "c", "d", "e"].map(take_all);
        assert_eq!(permits.each_ref().map(Vec::len), [8, 8, 0, 8, 8, 0]);
        permits[0].pop();
        assert_eq!(take_all("e").len(), 1);
        drop(permits);
        assert!(searches.open.lock().by_user.is_empty());
    }

    #[test]
    fn pods_have_a_limit_of_watches_on_each_node() {
        let open = OpenRequests::default();
        let pod = |node: &str| User {
            extra: [(NODE_NAME_EXTRA.to_owned(), vec![node.to_owned()])].into(),
            ..User::new("system:serviceaccount:n:x", &[])
        };
        let take_all = |user: User| {
            Vec::from_iter(std::iter::from_fn(|| open.acquire_long_running("watch", &user).ok()).take(10_001))
        };
        let permits = [pod("n1"), pod("n1"), pod("n2"), User::new("root", &["system:masters"])].map(take_all);
        assert_eq!(permits.each_ref().map(Vec::len), [10_000, 0, 10_000, 10_001]);
    }
}
