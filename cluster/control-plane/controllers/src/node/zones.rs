//! Zone states and eviction rates: decide which nodes' pods may be evicted now.
//!
//! The rules and times are those of Kubernetes' node lifecycle controller. If many nodes fail, the cause is more likely the
//! network or the control plane than the nodes, and moving all their pods would do more harm than waiting.
//!
//! A silent machine is marked as unreachable early, to move its traffic. Here it counts as late until its grace period ends.

use super::options::NodeMonitoring;
use crate::sabotage::{self, Sabotage};
use std::{
    collections::{BTreeMap, HashMap, HashSet},
    time::Duration,
};
use tokio::time::Instant;

/// A zone with at most this number of nodes that are not ready is never unhealthy.
const TOLERATED_NOT_READY: usize = 2;
/// Delay before the next check of a zone in which other nodes' heartbeats are late.
const LATE_RECHECK: Duration = Duration::from_millis(500);

/// Decision about the NoExecute taint of a node that is not ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Eviction {
    /// No node has the taint, because no node of the cluster is ready.
    Suspended,
    /// The node keeps the taint if it has one.
    Waiting,
    /// The node gets the taint.
    Allowed,
}

/// State of one node.
#[derive(Clone, Debug)]
pub(super) struct Member {
    pub name: String,
    /// Region and zone.
    pub zone: String,
    pub ready: bool,
    /// Time since the last heartbeat.
    pub since_heartbeat: Duration,
    /// Its heartbeat is overdue, and its machine does not answer: it may have failed together with others.
    pub late: bool,
    /// Its Ready condition is Unknown.
    pub is_unreachable: bool,
    /// Has the NoExecute taint.
    pub tainted: bool,
    /// Counts for the state of its zone.
    pub counted: bool,
}

impl Member {
    /// Returns the rest of the grace period of a node that was marked as unreachable early.
    fn grace_left(&self, options: &NodeMonitoring) -> Option<Duration> {
        let is_early = self.is_unreachable && !self.tainted && !sabotage::is(Sabotage::TolerationsBeginEarly);
        options.longest_grace().checked_sub(self.since_heartbeat).filter(|left| is_early && !left.is_zero())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Normal,
    PartialDisruption,
    FullDisruption,
}

#[derive(Clone, Copy, Default)]
struct Count {
    ready: usize,
    late: usize,
    not_ready: usize,
}

impl Count {
    fn state(self, threshold: f64) -> State {
        let all = self.ready + self.not_ready;
        if self.ready == 0 && self.not_ready > 0 {
            State::FullDisruption
        } else if self.not_ready > TOLERATED_NOT_READY && self.not_ready as f64 / all as f64 >= threshold {
            State::PartialDisruption
        } else {
            State::Normal
        }
    }

    /// Returns the counts as they would be if the late nodes had failed.
    fn pessimistic(self) -> Self {
        Self { ready: self.ready - self.late, late: 0, not_ready: self.not_ready + self.late }
    }

    /// Returns the number of nodes per second whose pods may be evicted.
    fn rate(self, options: &NodeMonitoring) -> f64 {
        match self.state(options.unhealthy_zone_threshold) {
            State::Normal | State::FullDisruption => options.eviction_rate,
            State::PartialDisruption
                if self.ready + self.not_ready > options.large_cluster_size_threshold =>
            {
                options.secondary_eviction_rate
            }
            State::PartialDisruption => 0.0,
        }
    }
}

/// Result of a review of all zones.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Review {
    /// Nodes whose taints may have to change.
    pub reconcile: Vec<String>,
    /// Time until the next eviction may be due.
    pub again_after: Option<Duration>,
}

/// State of the evictions in one term of leadership.
#[derive(Default)]
pub(crate) struct Zones {
    allowed: HashSet<String>,
    /// Time of the last permitted eviction in each zone.
    last: HashMap<String, Instant>,
    suspended: bool,
    /// Time at which evictions were resumed: the grace period of every node restarted then.
    resumed: Option<Instant>,
}

impl Zones {
    pub(super) fn eviction(&self, node: &str) -> Eviction {
        match () {
            () if self.suspended => Eviction::Suspended,
            () if self.allowed.contains(node) => Eviction::Allowed,
            () => Eviction::Waiting,
        }
    }

    /// Decides from the state of all nodes. Called when a node's readiness changes, and at the time that the last
    /// review returned.
    pub(super) fn review(&mut self, members: &[Member], options: &NodeMonitoring, now: Instant) -> Review {
        let has_failed = |member: &Member| !member.ready && member.grace_left(options).is_none();
        let mut zones: BTreeMap<&str, Count> = BTreeMap::new();
        for member in members.iter().filter(|member| member.counted) {
            let count = zones.entry(&member.zone).or_default();
            count.ready += usize::from(!has_failed(member));
            count.late += usize::from(!has_failed(member) && (member.late || !member.ready));
            count.not_ready += usize::from(has_failed(member));
        }
        let failed = || members.iter().filter(|member| has_failed(member));
        self.allowed.retain(|name| failed().any(|member| member.name == *name));
        let mut review = Review {
            reconcile: members
                .iter()
                .filter(|member| !member.ready)
                .map(|member| member.name.clone())
                .collect(),
            again_after: members.iter().filter_map(|member| member.grace_left(options)).min(),
        };
        if !zones.is_empty() && zones.values().all(|zone| zone.ready == 0) {
            self.suspended = true;
            self.allowed.clear();
            return review;
        }
        if std::mem::take(&mut self.suspended) {
            self.resumed = Some(now);
        }
        let fresh_until = self.resumed.map(|resumed| resumed + options.longest_grace());
        if let Some(until) = fresh_until.filter(|until| *until > now) {
            review.again_after = Some(until - now);
            return review;
        }
        let all_late = zones.values().all(|zone| zone.pessimistic().ready == 0);
        let mut waiting: BTreeMap<&str, Vec<&Member>> = BTreeMap::new();
        for member in failed().filter(|member| !member.tainted && !self.allowed.contains(&member.name)) {
            waiting.entry(&member.zone).or_default().push(member);
        }
        for (zone, members) in waiting {
            let count = zones.get(zone).copied().unwrap_or_default();
            let rate = count.rate(options);
            let again = match () {
                () if rate <= 0.0 => None,
                () if all_late || count.pessimistic().rate(options) < rate => Some(LATE_RECHECK),
                () => self.allow_next(zone, &members, rate, now),
            };
            review.again_after = review.again_after.into_iter().chain(again).min();
        }
        review
    }

    /// Permits the eviction of one node if it is due; returns the time until the next one.
    fn allow_next(&mut self, zone: &str, members: &[&Member], rate: f64, now: Instant) -> Option<Duration> {
        let pause = Duration::try_from_secs_f64(1.0 / rate)
            .map_or(api::formats::duration::LONGEST, |pause| pause.min(api::formats::duration::LONGEST));
        let left = self.last.get(zone).and_then(|last| (*last + pause).checked_duration_since(now));
        if let Some(left) = left.filter(|left| !left.is_zero()) {
            return Some(left);
        }
        self.allowed.insert(members.first()?.name.clone());
        self.last.insert(zone.to_owned(), now);
        (members.len() > 1).then_some(pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes from text: `a:+` ready in zone a, `a:~` late, `a:*` unreachable since a moment, `a:-` for a minute,
    /// `a:!` the same and tainted, `a:f` has just reported that it is not ready.
    fn members(text: &str) -> Vec<Member> {
        let member = |(index, part): (usize, &str)| {
            let (zone, state) = part.split_once(':').expect("ZONE:STATE");
            Member {
                name: format!("n{index}"),
                zone: zone.to_owned(),
                ready: matches!(state, "+" | "~"),
                since_heartbeat: Duration::from_secs(match state {
                    "+" | "f" => 0,
                    "~" => 3,
                    "*" => 6,
                    _ => 60,
                }),
                late: !matches!(state, "+" | "f"),
                is_unreachable: !matches!(state, "+" | "~" | "f"),
                tainted: state == "!",
                counted: true,
            }
        };
        text.split_whitespace().enumerate().map(member).collect()
    }

    fn repeat(part: &str, times: usize) -> String {
        vec![part; times].join(" ")
    }

    /// The nodes that are allowed after reviews at these seconds.
    fn allowed(nodes: &str, seconds: &[u64]) -> Vec<String> {
        let mut zones = Zones::default();
        let start = Instant::now();
        for second in seconds {
            let now = start + Duration::from_secs(*second);
            zones.review(&members(nodes), &NodeMonitoring::default(), now);
        }
        let mut allowed: Vec<String> = zones.allowed.into_iter().collect();
        allowed.sort();
        allowed
    }

    #[test]
    fn evictions_are_limited_by_zone() {
        let large =
            |ready: usize, not_ready: usize| format!("{} {}", repeat("a:-", not_ready), repeat("a:+", ready));
        for (nodes, seconds, expected) in [
            // One failed node is handled at once, further ones every 10 s.
            ("a:+ a:-".to_owned(), vec![0], 1),
            ("a:+ a:- a:-".into(), vec![0, 9], 1),
            ("a:+ a:- a:-".into(), vec![0, 10], 2),
            ("a:+ a:f".into(), vec![0], 1),
            // Kubernetes would not have noticed these failures yet.
            ("a:+ a:*".into(), vec![0], 0),
            ("a:+ a:* a:*".into(), vec![0, 10], 0),
            ("a:+ a:* b:+ b:*".into(), vec![0, 10], 0),
            ("a:+ a:~ a:*".into(), vec![0, 1], 0),
            ("a:+ a:* a:!".into(), vec![0], 0),
            ("a:+ b:* b:- b:- b:-".into(), vec![0], 0),
            // Each zone has its own rate.
            ("a:+ a:- b:+ b:-".into(), vec![0], 2),
            // A zone that is completely unreachable is evicted while other zones are reachable.
            ("a:+ b:- b:-".into(), vec![0, 10], 2),
            // An unhealthy zone: none in a small one, one in 100 s in a large one.
            (large(2, 3), vec![0, 1000], 0),
            (large(3, 3), vec![0], 1),
            (large(20, 31), vec![0, 99], 1),
            (large(20, 31), vec![0, 100], 2),
            (large(20, 30), vec![0, 1000], 0),
            // All nodes are unreachable.
            ("a:- b:- b:!".into(), vec![0, 1000], 0),
            ("a:-".into(), vec![0, 1000], 0),
            // The other nodes may be unreachable, too.
            ("a:~ a:-".into(), vec![0, 1], 0),
            ("a:~ a:+ a:-".into(), vec![0], 1),
            ("a:~ a:~ a:~ a:+ a:-".into(), vec![0], 0),
        ] {
            assert_eq!(allowed(&nodes, &seconds).len(), expected, "{nodes} {seconds:?}");
        }
    }

    #[test]
    fn evictions_are_suspended_while_all_nodes_are_unreachable() {
        let mut zones = Zones::default();
        let start = Instant::now();
        let options = NodeMonitoring::default();
        let mut review = |nodes: &str, second: u64| {
            let review = zones.review(&members(nodes), &options, start + Duration::from_secs(second));
            (zones.eviction("n0"), review.again_after.map(|left| left.as_secs()))
        };
        assert_eq!(review("a:- a:+", 0), (Eviction::Allowed, None));
        assert_eq!(review("a:! a:-", 1), (Eviction::Suspended, None));
        assert_eq!(review("a:- a:+", 20), (Eviction::Waiting, Some(50)), "n0 may return, too");
        assert_eq!(review("a:- a:+", 25), (Eviction::Waiting, Some(45)));
        assert_eq!(review("a:- a:+", 70), (Eviction::Allowed, None));
        assert_eq!(review("a:+ a:+", 71), (Eviction::Waiting, None));
        assert_eq!(review("a:* a:+", 80), (Eviction::Waiting, Some(44)));
    }

    #[test]
    fn excluded_nodes_are_evicted_too() {
        let mut nodes = members("a:- b:+ c:+");
        nodes[0].counted = false;
        let mut zones = Zones::default();
        zones.review(&nodes, &NodeMonitoring::default(), Instant::now());
        assert_eq!(zones.eviction("n0"), Eviction::Allowed);
    }
}
