//! A user who changes, deletes and restores things during the faults, in namespaces of its own. Each activity is a thread that
//! performs one round after the other, and repeats failed requests.
//!
//! - `objects`: history, undo and delete protection; `deployments`: rolls and evictions; `shop`: a namespace with a volume
//! - `widgets`: custom resources whose storage version changes; `ledger`: backups and moves of a volume

mod deployments;
mod ledger;
mod objects;
mod shop;
mod widgets;

use std::cell::OnceCell;
use std::path::PathBuf;

use anyhow::{Result, bail};
use faults::api::{status_code, text};
use faults::fault::Condition::Restored;
use faults::report::Journal;
use faults::{Api, Background, Clock, LocalCluster, StopRequest};
use serde_json::{Value, json};

use crate::bounds::has;
use crate::kinds::UPGRADE;
use crate::workload::Workload;

pub use objects::Edit;
pub use shop::SHOP;

/// Applications whose pods the user stops.
pub const APPS: [&str; 4] = [deployments::ROLLED, deployments::SINGLE, SHOP, ledger::LEDGER];
/// List of the user's namespaces.
pub const NAMESPACES: &str = "/api/v1/namespaces?labelSelector=user";
const HOME: &str = "/api/v1/namespaces/user";
/// Seconds between two attempts.
const RETRY_INTERVAL: f64 = 0.5;
/// Seconds after the last fault in which each round must end.
const FINISH_TIMEOUT: f64 = 180.0;

type Activity = fn(&mut User<'_>) -> Result<Observation>;

/// The invariant that judges an activity, its round, and the seconds between two rounds.
const ACTIVITIES: [(&str, Activity, f64); 7] = [
    ("history", objects::change_and_undo, 1.0),
    ("protection", objects::delete_protected, 1.0),
    ("roll-on-change", deployments::reconfigure, 1.0),
    ("eviction", deployments::evict, 5.0),
    ("undo-namespace", shop::delete_and_restore, 2.0),
    ("custom-resources", widgets::change_storage_version, 8.0),
    (ledger::RULE, ledger::back_up_and_move, 5.0),
];

/// One round of an activity.
#[derive(Clone, Debug)]
pub struct Round {
    /// Name of its invariant.
    pub rule: &'static str,
    pub from: f64,
    pub to: f64,
    pub observation: Observation,
}

/// Result of a round.
#[derive(Clone, Debug)]
pub enum Observation {
    /// The step that did not succeed, with its last error.
    Unfinished(String),
    /// An acknowledged change, the entry with its revision, and the data after the undo.
    Changed { made: Edit, recorded: Option<Edit>, undone: Option<Value> },
    /// A deletion that would take the protected object. `is_intact`: no deletion of it or its parents has begun.
    Deleted { path: String, was_accepted: bool, is_intact: bool },
    /// All pods run with the new configuration.
    Rolled,
    /// The storage version has changed. `wrong` describes the reads with another version or content than expected.
    Converted { wrong: Vec<String> },
    /// A ready pod was replaced. `at_once`: its first eviction succeeded.
    Evicted { node: String, at_once: bool },
    /// The objects that a restored namespace lacks. `is_admitted`: `undo` has said that it could not restore the data.
    Restored { missing: Vec<String>, is_admitted: bool },
    /// A write that was synced before a backup, and the last one in its restored copy, unless that is damaged.
    BackedUp { synced: u64, restored: Option<u64> },
}

/// Surroundings of the user.
#[derive(Clone)]
pub struct Setting {
    pub cluster: LocalCluster,
    /// Directory of the records.
    pub shared: PathBuf,
    pub journal: Journal,
    pub clock: Clock,
    /// The user backs up and moves a volume.
    pub has_ledger: bool,
    /// Ends all rounds at once.
    pub interrupt: StopRequest,
}

/// State of one activity.
struct User<'a> {
    setting: &'a Setting,
    api: Api,
    /// Set after the last fault.
    stop: &'a StopRequest,
    deadline: OnceCell<f64>,
    /// Number of the round.
    number: usize,
    /// Number of restores of the cluster before the round.
    restores: usize,
    /// Namespace that the last round has restored.
    shop: Option<String>,
}

/// Creates the namespace `user` and its objects. They are also valid for the previous release.
pub fn create(api: &Api, workload: &Workload, has_ledger: bool) -> Result<()> {
    api.create("/api/v1/namespaces", &namespace("user"))?;
    widgets::create(api)?;
    if has_ledger {
        ledger::create(api, workload)?;
    }
    objects::create(api).and_then(|()| deployments::create(api, workload))
}

/// Begins the deletion of all that the user has created.
pub fn remove(api: &Api) -> Result<()> {
    objects::lift_protection(api)?;
    api.list(NAMESPACES)?.iter().try_for_each(|found| api.delete(&namespace_path(found)))
}

fn namespace(name: &str) -> Value {
    json!({"metadata": {"name": name, "labels": {"user": name}}})
}

fn namespace_path(namespace: &Value) -> String {
    format!("/api/v1/namespaces/{}", text(namespace, "/metadata/name"))
}

/// Starts all activities. With `awaits_upgrade`, they begin when no server and no agent of the previous release is left.
pub fn start(setting: Setting, awaits_upgrade: bool) -> Result<Background<Vec<Round>>> {
    let clients: Vec<Api> = ACTIVITIES.iter().map(|_| setting.cluster.connect()).collect::<Result<_>>()?;
    Ok(Background::start(move |stop| {
        let is_upgraded = || setting.journal.current().faults.iter().any(|fault| fault.kind == UPGRADE);
        while awaits_upgrade && !is_upgraded() && stop.pause(RETRY_INTERVAL) {}
        std::thread::scope(|scope| {
            let spawn = |(activity, api)| {
                let setting = &setting;
                scope.spawn(move || {
                    let deadline = OnceCell::new();
                    User { setting, api, stop, deadline, number: 0, restores: 0, shop: None }.repeat(activity)
                })
            };
            let activities =
                ACTIVITIES.into_iter().filter(|(rule, ..)| setting.has_ledger || *rule != ledger::RULE);
            let threads: Vec<_> = activities.zip(clients).map(spawn).collect();
            threads.into_iter().flat_map(|thread| thread.join().expect("an activity")).collect()
        })
    }))
}

/// Returns the number of finished rounds of each activity, for people.
pub fn summary(rounds: &[Round]) -> String {
    let finished = || rounds.iter().filter(|round| !matches!(round.observation, Observation::Unfinished(_)));
    let count = |rule| finished().filter(|round| round.rule == rule).count();
    ACTIVITIES.map(|(rule, ..)| format!("{} {rule}", count(rule))).join(", ")
}

impl User<'_> {
    /// Performs at least one round, and one after the last restore.
    fn repeat(&mut self, (rule, activity, pause): (&'static str, Activity, f64)) -> Vec<Round> {
        let mut rounds = Vec::new();
        let clock = self.setting.clock;
        loop {
            let from = clock.now();
            let observation =
                activity(self).unwrap_or_else(|error| Observation::Unfinished(format!("{error:#}")));
            rounds.push(Round { rule, from, to: clock.now(), observation });
            self.number += 1;
            let continues = self.stop.pause(pause);
            if self.restores != self.count_restores() {
                (self.restores, self.shop) = (self.count_restores(), None);
            } else if !continues {
                return rounds;
            }
        }
    }

    fn count_restores(&self) -> usize {
        self.setting.journal.current().faults.iter().filter(|fault| has(fault, &[Restored])).count()
    }

    /// Repeats `attempt` until it succeeds. Fails after a restore, which may have undone earlier steps, and at the deadline.
    fn until<T>(&self, step: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
        let Setting { clock, interrupt, .. } = self.setting;
        loop {
            let error = match attempt() {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            let is_late = self.stop.is_set()
                && clock.now() > *self.deadline.get_or_init(|| clock.now() + FINISH_TIMEOUT);
            if is_late || self.restores != self.count_restores() || !interrupt.pause(RETRY_INTERVAL) {
                bail!("cannot {step}: {error:#}");
            }
        }
    }

    /// Changes an object, and returns it before and after. A request that arrives late has no effect.
    fn patch(&self, path: &str, patch: &Value) -> Result<(Value, Value)> {
        let before = self.api.get(path)?;
        let mut patch = patch.clone();
        patch["metadata"]["resourceVersion"] = before["metadata"]["resourceVersion"].clone();
        Ok((before, self.api.send("PATCH", path, &patch)?))
    }
}

/// Returns `None` for a response with one of these status codes.
fn except(codes: &[u16], result: Result<Value>) -> Result<Option<Value>> {
    match result {
        Err(error) if status_code(&error).is_some_and(|code| codes.contains(&code)) => Ok(None),
        other => other.map(Some),
    }
}
