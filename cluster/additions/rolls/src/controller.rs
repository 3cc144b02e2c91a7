//! Follows workloads and their sources, and writes the rolls that `plan` decides.

use crate::plan::{Burst, DigestKey, Digests, Followed, Plan, Roll, Snapshot, convert, plan};
use crate::progress::{Progress, State};
use crate::seeds::Seeds;
use crate::settings::Rules;
use crate::sources::{KINDS, Source, Sources, revision_of};
use crate::workload::Workload;
use api::accessors::Annotated;
use api::annotations::{CONFIGURATION_DIGESTS, ROLL_LABEL, ROLLED_FOR};
use client::{Api, Cache, Change, EventType, ObjectKey, Recorder};
use controllers::{
    caches::{BY_CONTROLLER, reloader_values},
    common::{
        objects::{api_in, name, namespace, uid},
        pods::node_name,
    },
    context::ControllerContext,
    controller::{Controller, Keys, mapped_keys, run_controller},
    key_changes::on_key_change,
    node::has_failed,
};
use jiff::Timestamp;
use kube::api::{DynamicObject, ObjectMeta, Patch, PatchParams};
use parking_lot::Mutex;
use pki::Pki;
use rules::rolls::stamp;
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

/// Field manager of the digests and the stamp, and component of the events.
const MANAGER: &str = "roll-on-change-controller";
/// Maximum number of sources of one workload: their digests have to fit into an annotation.
const MAX_SOURCES: usize = 256;
/// Time for which a worker waits for the list of sources. That of Secrets fails while a KMS is down; other workloads continue.
const LIST_WAIT: Duration = Duration::from_secs(1);
/// Interval at which a roll in progress is observed, and the same while a change waits for it.
const OBSERVE_INTERVAL: Duration = Duration::from_secs(10);
const WAITING_INTERVAL: Duration = Duration::from_secs(2);

/// Name of the controller in `--controllers`.
pub const NAME: &str = "roll-on-change";

/// Returns the controller. Call it at the start of the server, in a runtime.
pub fn controller(pki: Pki) -> controllers::ExternalController {
    let seeds = Seeds::follow(pki);
    controllers::ExternalController::new(NAME, move |context| Box::pin(run(context, seeds.clone())))
}

async fn run(context: ControllerContext, seeds: Seeds) {
    let caches = &context.caches;
    let sources = Sources::new(&context.client);
    tokio::join!(
        run_for(&context, &caches.deployments, &sources, &seeds),
        run_for(&context, &caches.stateful_sets, &sources, &seeds),
        run_for(&context, &caches.daemon_sets, &sources, &seeds),
    );
}

async fn run_for<K: Workload>(
    context: &ControllerContext,
    workloads: &Cache<K>,
    sources: &Sources,
    seeds: &Seeds,
) {
    let controller = RollController {
        context: context.clone(),
        workloads: workloads.clone(),
        sources: sources.clone(),
        seeds: seeds.clone(),
        recorder: context.recorder(MANAGER),
        tracked: Arc::default(),
    };
    let keys = controller.keys();
    run_controller(context.clone(), controller, keys).await;
}

/// State of a workload that only this leader has. Its loss delays a roll, resets the backoff, or adds a roll to a change of the
/// template.
#[derive(Clone, Default)]
struct Tracked {
    template_revision: u64,
    burst: Option<Burst>,
    progress: Option<Progress>,
}

struct RollController<K> {
    context: ControllerContext,
    workloads: Cache<K>,
    sources: Sources,
    seeds: Seeds,
    recorder: Recorder,
    /// Has an entry for each workload with one of the annotations.
    tracked: Arc<Mutex<BTreeMap<ObjectKey, Tracked>>>,
}

impl<K: Workload> Controller for RollController<K> {
    fn name(&self) -> &'static str {
        K::QUEUE
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let Some(workload) = self.workloads.get(&key.namespace, &key.name) else { return Ok(None) };
        let meta = workload.meta();
        let (Some(template), None) = (workload.template(), &meta.deletion_timestamp) else {
            return Ok(None);
        };
        let rules = Rules::parse(meta, template);
        rules.problems.iter().for_each(|problem| self.warn(&workload, problem.clone()));
        let text = meta.annotation(CONFIGURATION_DIGESTS);
        if rules.is_empty()
            || (!rules.is_native
                && crate::reloader::is_responsible(&self.context, &K::plural(&()), &key.namespace).await?)
        {
            if text.is_some() {
                self.write(&workload, None, None).await?;
            }
            self.set_burst(key, None);
            return Ok(None);
        }
        for kind in KINDS.into_iter().filter(|kind| !rules.of_kind(*kind).is_empty()) {
            if tokio::time::timeout(LIST_WAIT, self.sources.cache(kind).synced()).await.is_err() {
                return Ok(Some(LIST_WAIT));
            }
        }
        let recorded: Digests = text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
        let followed = self.followed(&workload, &rules);
        let seed = self.seeds.current();
        let state = self.observe(key, &workload);
        let mut plan = self.plan(&workload, &rules, seed, &recorded, &followed);
        if plan.digests != recorded {
            // A digest of outdated data would cause a needless roll later.
            for Followed { kind, name, .. } in &followed {
                self.sources.refresh(*kind, &key.namespace, name).await?;
            }
            plan = self.plan(&workload, &rules, seed, &recorded, &self.followed(&workload, &rules));
        }
        self.set_burst(key, plan.burst.clone());
        if plan.digests != recorded {
            self.write(&workload, Some(&plan.digests), plan.roll.as_ref()).await?;
            self.report(&workload, &plan, state);
        }
        if plan.roll.is_some() {
            self.set_burst(key, None);
        }
        let interval = if plan.burst.is_some() { WAITING_INTERVAL } else { OBSERVE_INTERVAL };
        let is_rolling = state == State::InProgress || plan.roll.is_some();
        Ok(plan.again_after.into_iter().chain(is_rolling.then_some(interval)).min())
    }
}

impl<K: Workload> RollController<K> {
    /// Returns the keys of workloads: when they change, their sources, the installations of Reloader or the cluster's keys.
    fn keys(&self) -> Vec<Keys> {
        let [tracked, for_reloaders, for_keys] = [(); 3].map(|()| self.tracked.clone());
        let mut keys = vec![
            mapped_keys(&self.workloads, move |change| track(&mut tracked.lock(), change)),
            mapped_keys(&self.context.caches.deployments, move |change| {
                let [old, new] = [&change.old, &change.new].map(|one| one.as_deref().map(reloader_values));
                let has_changed = old.unwrap_or_default() != new.unwrap_or_default();
                if has_changed { for_reloaders.lock().keys().cloned().collect() } else { Vec::new() }
            }),
            on_key_change(&self.seeds.pki, move || for_keys.lock().keys().cloned().collect()),
        ];
        for kind in KINDS {
            let tracked = self.tracked.clone();
            keys.push(mapped_keys(self.sources.cache(kind), move |change| {
                let state = |object: &DynamicObject| Source { revision: 0, ..Source::from_cached(object) };
                if change.new.is_some()
                    && change.old.as_deref().map(state) == change.new.as_deref().map(state)
                {
                    return Vec::new();
                }
                let (tracked, space) = (tracked.lock(), &change.key.namespace);
                let from_namespace = tracked.range(ObjectKey::new(space.clone(), "")..).map(|(key, _)| key);
                from_namespace.take_while(|key| key.namespace == *space).cloned().collect()
            }));
        }
        keys
    }

    /// Updates the progress of the last roll, and returns its state.
    fn observe(&self, key: &ObjectKey, workload: &K) -> State {
        let caches = &self.context.caches;
        let sets = caches.replica_sets.by_index(BY_CONTROLLER, uid(workload.meta()));
        let owners = sets.iter().map(|set| uid(&set.metadata)).chain([uid(workload.meta())]);
        let mut pods = caches.pods.by_any_index(owners.map(|owner| (BY_CONTROLLER, owner)));
        let mut failed_nodes = BTreeSet::new();
        pods.retain(|pod| {
            let failed = node_name(pod)
                .filter(|node| caches.nodes.get("", node).is_some_and(|node| has_failed(&node)));
            failed_nodes.extend(failed.map(str::to_owned));
            failed.is_none()
        });
        let goal = workload.goal(failed_nodes.len() as i32);
        let mut tracked = self.tracked.lock();
        let Some(Tracked { progress: last, .. }) = tracked.get_mut(key) else { return State::Finished };
        *last = goal.map(|goal| {
            crate::progress::observe(last.as_ref(), &goal, &pods, Timestamp::now(), Instant::now())
        });
        last.as_ref().map_or(State::Finished, |progress| progress.state)
    }

    fn followed(&self, workload: &K, rules: &Rules) -> Vec<Followed> {
        let space = namespace(workload.meta());
        let mut followed = Vec::new();
        for kind in KINDS {
            let rules = rules.of_kind(kind);
            let mut names = rules.names.clone();
            if rules.has_patterns() {
                for name in self.sources.names(kind, space).into_iter().filter(|name| rules.matches(name)) {
                    names.entry(name).or_default();
                }
            }
            followed.extend(names.into_iter().map(|(name, interest)| {
                let source = self.sources.get(kind, space, &name);
                Followed { kind, name, interest, source }
            }));
        }
        if followed.len() > MAX_SOURCES {
            let selected = followed.len();
            self.warn(
                workload,
                format!("{selected} ConfigMaps and Secrets are selected; only {MAX_SOURCES} cause rolls"),
            );
            followed.truncate(MAX_SOURCES);
        }
        followed
    }

    fn plan(
        &self,
        workload: &K,
        rules: &Rules,
        seed: [u8; 32],
        recorded: &Digests,
        followed: &[Followed],
    ) -> Plan {
        let tracked = self.tracked.lock().get(&ObjectKey::from_object(workload)).cloned().unwrap_or_default();
        let key_of = |seed: [u8; 32]| DigestKey::new(&seed, uid(workload.meta()));
        let mut earlier = self.seeds.other_than(seed).into_iter();
        let converted = earlier.find_map(|old| convert(recorded, followed, &key_of(old), &key_of(seed)));
        let snapshot = Snapshot {
            key: &key_of(seed),
            recorded: converted.as_ref().unwrap_or(recorded),
            followed,
            template_revision: tracked.template_revision,
            pause: rules.pause,
            burst: tracked.burst.as_ref(),
            revision: revision_of(workload.meta()),
            is_rolling: tracked.progress.as_ref().is_some_and(|last| last.state == State::InProgress),
        };
        plan(&snapshot, Instant::now())
    }

    fn set_burst(&self, key: &ObjectKey, burst: Option<Burst>) {
        if let Some(tracked) = self.tracked.lock().get_mut(key) {
            tracked.burst = burst;
        }
    }

    /// Records the digests, or removes them, and rolls the workload. Fails if it has changed.
    async fn write(
        &self,
        workload: &K,
        digests: Option<&Digests>,
        roll: Option<&Roll>,
    ) -> Result<(), kube::Error> {
        let meta = workload.meta();
        let digests = digests.map(|digests| json!(digests).to_string());
        let mut patch = json!({ "metadata": {
            "resourceVersion": meta.resource_version, "annotations": { CONFIGURATION_DIGESTS: digests },
        } });
        if let Some(roll) = roll {
            let annotation = (!has_empty_annotations(meta)).then_some(&roll.stamp);
            patch["spec"] = json!({ "template": { "metadata": {
                "labels": { ROLL_LABEL: roll.label }, "annotations": { ROLLED_FOR: annotation },
            } } });
        }
        let api: Api<K> = api_in(&self.context.client, namespace(meta));
        let params = PatchParams { field_manager: Some(MANAGER.to_owned()), ..PatchParams::default() };
        self.workloads.record_write(api.patch(name(meta), &params, &Patch::Merge(patch)).await?);
        Ok(())
    }

    /// Records the events of an executed plan. `last` is the state of the roll before it.
    fn report(&self, workload: &K, plan: &Plan, last: State) {
        if !plan.deferred.is_empty() {
            let sources = plan.deferred.join(", ");
            let message = format!("The roll for {sources} waits until the roll in progress has finished");
            self.recorder.event_for(workload, EventType::Warning, "RollWaiting", message);
        }
        let Some(roll) = &plan.roll else { return };
        if matches!(last, State::Stuck(_)) {
            let message = "The previous roll makes no progress, so the next one replaces it";
            self.recorder.event_for(workload, EventType::Warning, "RollStuck", message);
        }
        let message = format!("Replacing the pods: {} changed", roll.sources.join(", "));
        self.recorder.event_for(workload, EventType::Normal, "ConfigurationChanged", message);
    }

    fn warn(&self, workload: &K, problem: String) {
        self.recorder.event_for(workload, EventType::Warning, "InvalidRollAnnotation", problem);
    }
}

/// Returns whether the applied manifest has an empty `annotations` in its pod template. kubectl and Argo CD would remove an
/// annotation there, which replaces the pods once more, or report it as drift.
fn has_empty_annotations(meta: &ObjectMeta) -> bool {
    let manifest = meta.annotation("kubectl.kubernetes.io/last-applied-configuration");
    let manifest: Value = manifest.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
    let annotations = manifest.pointer("/spec/template/metadata/annotations");
    annotations.is_some_and(|annotations| annotations.is_null() || *annotations == json!({}))
}

/// Updates the entry of a changed workload. Returns its key if it has to be reconciled.
fn track<K: Workload>(tracked: &mut BTreeMap<ObjectKey, Tracked>, change: &Change<K>) -> Option<ObjectKey> {
    let is_relevant = |workload: &&Arc<K>| {
        workload.meta().annotation(CONFIGURATION_DIGESTS).is_some()
            || workload.template().is_some_and(|template| crate::settings::may_ask(workload.meta(), template))
    };
    let Some(new) = change.new.as_ref().filter(is_relevant) else {
        tracked.remove(&change.key);
        return None;
    };
    let entry = tracked.entry(change.key.clone()).or_default();
    let meta = new.meta();
    if let Some(old) = &change.old {
        if (old.meta().generation, &old.meta().annotations) == (meta.generation, &meta.annotations) {
            return None;
        }
        // Changes may have been merged. Only if the workload's controller has seen none of them, no new pod is older than this one.
        let is_unseen = new.observed_generation() <= old.meta().generation;
        // A rollback to another stamp keeps the pods that still have it.
        let [old_stamp, new_stamp] = [old, new].map(|one| stamp(one.template()?.metadata.as_ref()?));
        if is_unseen && old_stamp == new_stamp && old.template() != new.template() {
            entry.template_revision = revision_of(meta);
        }
    }
    Some(change.key.clone())
}
