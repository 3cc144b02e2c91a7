//! Finds restarts of containers, deleted pods and unready nodes by comparing lists.

use std::collections::BTreeMap;

use anyhow::Result;
use serde_json::Value;

use crate::api::{Api, full_name, is_ready, items, text};
use crate::clock::Background;

/// Seconds between two lists of [`follow`].
const INTERVAL: f64 = 2.0;
/// A container that has run for this long is not in a crash loop.
const STABLE: jiff::SignedDuration = jiff::SignedDuration::from_mins(10);

/// Change of a pod or node.
#[derive(Clone, Debug)]
pub struct Change {
    pub kind: ChangeKind,
    /// The node, or that of the pod.
    pub node: String,
    pub text: String,
    /// The object was healthy before, so that the change has an outside cause.
    pub was_stable: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    Restart,
    PodEnded,
    NodeNotReady,
    NodeReady,
}

struct Pod {
    name: String,
    node: String,
    restarts: u64,
    is_stable: bool,
    /// Being deleted, or failed.
    has_ended: bool,
    /// It ends by itself, as the pods of Jobs do.
    is_finite: bool,
}

/// Pods by UID, and the Ready condition of nodes with the time of its last change.
#[derive(Default)]
pub struct State {
    pods: BTreeMap<String, Pod>,
    nodes: BTreeMap<String, (bool, String)>,
}

impl State {
    pub fn read(api: &Api) -> Result<State> {
        Ok(State::new(&api.list("/api/v1/pods")?, &api.list("/api/v1/nodes")?, jiff::Timestamp::now()))
    }

    fn new(pods: &[Value], nodes: &[Value], now: jiff::Timestamp) -> State {
        let pod = |pod: &Value| {
            let containers = || items(pod, "/status/containerStatuses").iter();
            let is_old = |status| {
                text(status, "/state/running/startedAt")
                    .parse()
                    .is_ok_and(|at: jiff::Timestamp| at + STABLE < now)
            };
            let state = Pod {
                name: full_name(pod),
                node: text(pod, "/spec/nodeName").to_owned(),
                restarts: containers().filter_map(|status| status["restartCount"].as_u64()).sum(),
                is_stable: is_ready(pod)
                    && containers().all(|status| status["restartCount"] == 0 || is_old(status)),
                has_ended: !pod["metadata"]["deletionTimestamp"].is_null()
                    || pod["status"]["phase"] == "Failed",
                is_finite: pod["spec"]["restartPolicy"] != "Always",
            };
            (text(pod, "/metadata/uid").to_owned(), state)
        };
        let node = |node: &Value| {
            let condition = items(node, "/status/conditions").iter().find(|found| found["type"] == "Ready");
            let since = condition.map_or("", |condition| text(condition, "/lastTransitionTime"));
            (text(node, "/metadata/name").to_owned(), (is_ready(node), since.to_owned()))
        };
        State { pods: pods.iter().map(pod).collect(), nodes: nodes.iter().map(node).collect() }
    }

    /// Returns the changes from this state to a later one.
    pub fn changes(&self, later: &State) -> Vec<Change> {
        let mut changes = Vec::new();
        for (uid, old) in self.pods.iter().filter(|(_, pod)| !pod.has_ended && !pod.node.is_empty()) {
            let new = later.pods.get(uid);
            let pod = format!("pod {} on {}", old.name, old.node);
            let restarts = new.map_or(0, |new| new.restarts.saturating_sub(old.restarts));
            let restart = Change {
                kind: ChangeKind::Restart,
                node: old.node.clone(),
                text: format!("{pod} has restarted"),
                was_stable: old.is_stable,
            };
            changes.extend(std::iter::repeat_n(restart, restarts as usize));
            if !old.is_finite && new.is_none_or(|new| new.has_ended) {
                changes.push(Change {
                    kind: ChangeKind::PodEnded,
                    node: old.node.clone(),
                    text: format!("{pod} was deleted or evicted"),
                    was_stable: old.is_stable,
                });
            }
        }
        for (name, (was_ready, since)) in &self.nodes {
            let (kind, state) = match later.nodes.get(name) {
                Some((true, _)) if !was_ready => (ChangeKind::NodeReady, "is Ready again"),
                Some((true, later)) if later != since => {
                    (ChangeKind::NodeNotReady, "was not Ready for a moment")
                }
                Some((false, _)) if *was_ready => (ChangeKind::NodeNotReady, "is not Ready"),
                _ => continue,
            };
            changes.push(Change {
                kind,
                node: name.clone(),
                text: format!("node {name} {state}"),
                was_stable: *was_ready,
            });
        }
        changes
    }
}

/// Passes the changes of a small cluster to `record`.
pub fn follow(api: Api, record: impl Fn(Change) + Send + 'static) -> Result<Background<()>> {
    let mut state = State::read(&api)?;
    Ok(Background::start(move |stop| {
        loop {
            let continues = stop.pause(INTERVAL);
            // While the API is unavailable, the next list that succeeds has the changes.
            if let Ok(later) = State::read(&api) {
                state.changes(&later).into_iter().for_each(&record);
                state = later;
            }
            if !continues {
                return;
            }
        }
    }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn state(restarts: Option<u64>, started: &str, (status, since): (&str, &str)) -> State {
        let pod = |restarts| {
            json!({"metadata": {"namespace": "a", "name": "b", "uid": "1"}, "spec": {"nodeName": "n", "restartPolicy": "Always"},
                "status": {"conditions": [{"type": "Ready", "status": "True"}],
                    "containerStatuses": [{"restartCount": restarts, "state": {"running": {"startedAt": started}}}]}})
        };
        let conditions = json!([{"type": "Ready", "status": status, "lastTransitionTime": since}]);
        let node = json!({"metadata": {"name": "n"}, "status": {"conditions": conditions}});
        State::new(&Vec::from_iter(restarts.map(pod)), &[node], "2030-01-01T12:00:00Z".parse().unwrap())
    }

    #[test]
    fn changes_between_two_lists() {
        let long_ago = "2030-01-01T11:00:00Z";
        let just_now = "2030-01-01T11:59:00Z";
        let ready = ("True", "1");
        for ((restarts, started), (later_restarts, node), expected) in [
            ((0, just_now), (Some(0), ready), None),
            ((0, just_now), (Some(1), ready), Some(("pod a/b on n has restarted", true))),
            ((3, long_ago), (Some(4), ready), Some(("pod a/b on n has restarted", true))),
            ((3, just_now), (Some(4), ready), Some(("pod a/b on n has restarted", false))),
            ((0, just_now), (None, ready), Some(("pod a/b on n was deleted or evicted", true))),
            ((0, just_now), (Some(0), ("Unknown", "2")), Some(("node n is not Ready", true))),
            ((0, just_now), (Some(0), ("True", "2")), Some(("node n was not Ready for a moment", true))),
        ] {
            let changes =
                state(Some(restarts), started, ready).changes(&state(later_restarts, just_now, node));
            let found: Vec<_> =
                changes.iter().map(|change| (change.text.as_str(), change.was_stable)).collect();
            assert_eq!(found, Vec::from_iter(expected));
        }
    }
}
