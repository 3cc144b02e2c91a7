//! The invariants of rolls, in seeded mixes of changes, bad data, slow pods and failovers.

use super::{
    plan::{Burst, DigestKey, Digests, Followed, Snapshot, plan},
    progress::{Goal, Progress, State, observe},
    sources::{Kind, Source},
    workload::Workload,
};
use crate::settings::Interest;
use api::annotations::ROLLED_FOR;
use k8s_openapi::api::{
    apps::v1::{DaemonSet, Deployment, StatefulSet},
    core::v1::{Pod, PodTemplateSpec},
};
use serde_json::{Value, json};
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// Data with which pods crash, and data with which they never become ready. All greater values are good.
const CRASHES: i64 = 0;
const HANGS: i64 = 1;
const GOOD: i64 = 2;

struct Replica {
    stamp: String,
    data: i64,
    created: i64,
}

/// A workload whose controller replaces one pod at a time, with its Secret and the leader's state. Times are in seconds.
#[derive(Default)]
struct World {
    startup: i64,
    declared_startup: i64,
    min_ready: i64,
    replicas: Vec<Replica>,
    stamp: String,
    data: i64,
    changed_at: i64,
    recorded: Digests,
    burst: Option<Burst>,
    progress: Option<Progress>,
}

impl World {
    fn new(pods: i64) -> Self {
        let replicas = (0..pods).map(|_| Replica { stamp: String::new(), data: GOOD, created: -1000 });
        Self { replicas: replicas.collect(), data: GOOD, ..Self::default() }
    }

    fn is_available(&self, replica: &Replica, now: i64) -> bool {
        replica.data >= GOOD && now >= replica.created + self.startup + self.min_ready
    }

    fn is_finished(&self, now: i64) -> bool {
        self.replicas.iter().all(|replica| replica.stamp == self.stamp && self.is_available(replica, now))
    }

    fn pod(&self, replica: &Replica, now: i64) -> Arc<Pod> {
        let since = replica.created + self.startup;
        let ready = if replica.data >= GOOD && now >= since { "True" } else { "False" };
        Arc::new(object(json!({ "metadata": { "annotations": { ROLLED_FOR: replica.stamp } }, "status": {
            "conditions": [{ "type": "Ready", "status": ready, "lastTransitionTime": at(since).to_string() }],
            "containerStatuses": [{ "name": "c", "restartCount": i32::from(replica.data == CRASHES) }],
        } })))
    }

    /// Runs both controllers once. Returns whether a roll has started.
    fn step(&mut self, start: Instant, now: i64) -> bool {
        let unavailable = self.replicas.iter().position(|replica| !self.is_available(replica, now));
        let next = unavailable.or(self.replicas.iter().position(|replica| replica.stamp != self.stamp));
        if let Some(index) = next.filter(|index| self.replicas[*index].stamp != self.stamp) {
            self.replicas[index] = Replica { stamp: self.stamp.clone(), data: self.data, created: now };
        }
        let instant = start + Duration::from_secs(now as u64);
        let container =
            json!({ "name": "c", "readinessProbe": { "initialDelaySeconds": self.declared_startup } });
        let template: PodTemplateSpec = object(json!({
            "metadata": { "annotations": { ROLLED_FOR: self.stamp } }, "spec": { "containers": [container] },
        }));
        let pods: Vec<_> = self.replicas.iter().map(|replica| self.pod(replica, now)).collect();
        let goal = Goal::new(&template, pods.len() as i32, Some(self.min_ready as i32)).unwrap();
        let progress = observe(self.progress.as_ref(), &goal, &pods, at(now), instant);
        let source = Some(Source {
            hash: self.data.to_string(),
            revision: self.changed_at as u64,
            ..Source::default()
        });
        let snapshot = Snapshot {
            key: &DigestKey::new(b"seed", "uid"),
            recorded: &self.recorded,
            followed: &[Followed {
                kind: Kind::Secret,
                name: "db".into(),
                interest: Interest::default(),
                source,
            }],
            template_revision: 0,
            pause: None,
            burst: self.burst.as_ref(),
            revision: now as u64,
            is_rolling: progress.state == State::InProgress,
        };
        let plan = plan(&snapshot, instant);
        (self.recorded, self.burst, self.progress) = (plan.digests, plan.burst, Some(progress));
        let Some(roll) = plan.roll else { return false };
        (self.stamp, self.burst) = (roll.stamp, None);
        true
    }
}

#[test]
fn a_healthy_roll_is_never_interrupted_and_the_last_change_arrives() {
    let start = Instant::now();
    let (mut after_finished, mut after_stuck) = (0, 0);
    for seed in 0..60_u64 {
        let mut state = seed;
        let mut below = |limit: i64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) as i64 % limit
        };
        let declared_startup = 90 * below(2);
        let startup = declared_startup + 1 + below(40);
        let mut world =
            World { startup, declared_startup, min_ready: 40 * below(3), ..World::new(1 + below(3)) };
        let (lowest, rarity) = (below(3), 2 + below(20));
        for now in (0..4000).step_by(4) {
            // There are few values, so that changes are often reverted.
            if now == 600 {
                (world.data, world.changed_at) = (GOOD + below(2), now);
            } else if (1..600).contains(&now) && below(rarity) == 0 {
                (world.data, world.changed_at) = (lowest + below(4 - lowest), now);
            }
            if now < 800 && below(30) == 0 {
                (world.burst, world.progress) = (None, None);
            }
            let was_finished = world.is_finished(now);
            if world.step(start, now) {
                let is_broken = world.replicas.iter().any(|replica| replica.data < GOOD);
                assert!(was_finished || is_broken, "seed {seed}: a roll was interrupted at {now} s");
                after_finished += i32::from(was_finished);
                after_stuck += i32::from(is_broken);
            } else if now > 600 && was_finished && world.burst.is_none() {
                break;
            }
        }
        assert!(
            world.replicas.iter().all(|replica| replica.data == world.data),
            "seed {seed}: a change was lost"
        );
    }
    assert!(after_finished > 60 && after_stuck > 10, "{after_finished} {after_stuck}");
}

#[test]
fn a_correction_replaces_a_stuck_roll_soon() {
    let start = Instant::now();
    for (bad, corrected_at, expected) in [(CRASHES, 8, 17), (HANGS, 8, 67), (HANGS, 100, 105)] {
        let mut world = World::new(2);
        let rolls = (0..120).filter(|now| {
            if [1, corrected_at].contains(now) {
                (world.data, world.changed_at) = (if *now == 1 { bad } else { GOOD }, *now);
            }
            world.step(start, *now)
        });
        assert_eq!(rolls.collect::<Vec<_>>(), [6, expected]);
    }
}

#[test]
fn the_backoff_lets_slow_pods_start_during_endless_changes() {
    let start = Instant::now();
    let mut world = World { startup: 200, ..World::new(2) };
    let mut rolls = 0;
    for now in (0..560).step_by(2) {
        (world.data, world.changed_at) = (GOOD + now / 8, now);
        rolls += i32::from(world.step(start, now));
    }
    assert_eq!(rolls, 3);
    assert!(world.replicas.iter().all(|replica| replica.stamp == world.stamp));
}

#[test]
fn a_roll_waits_only_for_pods_that_the_controller_replaces() {
    fn pods<K: Workload + serde::de::DeserializeOwned>(mut spec: Value, status: &Value) -> Option<usize> {
        spec["template"] = json!({ "metadata": { "annotations": { ROLLED_FOR: "a" } } });
        let workload: K = object(json!({ "metadata": {}, "spec": spec, "status": status }));
        workload.goal(1).map(|goal| goal.pods)
    }
    let none = &Value::Null;
    let on_delete = || json!({ "updateStrategy": { "type": "OnDelete" } });
    let partition =
        |at: i32| json!({ "replicas": 3, "updateStrategy": { "rollingUpdate": { "partition": at } } });
    let nodes =
        |desired: i32| json!({ "desiredNumberScheduled": desired, "numberMisscheduled": 3 - desired });
    assert_eq!(pods::<Deployment>(json!({ "replicas": 3 }), none), Some(3));
    assert_eq!(pods::<Deployment>(json!({ "replicas": 0 }), none), None);
    assert_eq!(pods::<Deployment>(json!({ "paused": true }), none), None);
    assert_eq!(pods::<StatefulSet>(partition(2), none), Some(1));
    assert_eq!(pods::<StatefulSet>(partition(5), none), None);
    assert_eq!(pods::<StatefulSet>(on_delete(), none), None);
    assert_eq!(pods::<DaemonSet>(on_delete(), &nodes(3)), None);
    assert_eq!(pods::<DaemonSet>(json!({}), &nodes(3)), Some(2));
    assert_eq!(pods::<DaemonSet>(json!({}), &nodes(2)), Some(2));
}

/// Returns a time, in seconds after the start of a test.
fn at(seconds: i64) -> jiff::Timestamp {
    "2026-01-01T00:00:00Z".parse::<jiff::Timestamp>().unwrap() + jiff::SignedDuration::from_secs(seconds)
}

pub(crate) fn object<K: serde::de::DeserializeOwned>(value: serde_json::Value) -> K {
    serde_json::from_value(value).expect("a valid object")
}
