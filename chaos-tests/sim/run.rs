//! One simulated run: starts a cluster with clients and watchers, injects faults, heals them, and waits for recovery.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use store::{Consistency, Limits, MemberId, WatchError, WatchItem, WatchRequest};
use tokio_util::task::AbortOnDropHandle;

use super::clients::SimClient;
use super::cluster::{NEW_RELEASE, SimCluster};
use super::nemesis::Nemesis;
use super::net::addr_of;
use super::observe::{record_item, token_of};
use super::process::RunningMember;
use super::rng::SimRng;
use super::scenario::Scenario;
use super::watchers::SimWatcher;
use super::world::World;
use crate::history::{Record, Seen, What};

const CLIENTS: u64 = 5;
const WATCHERS: u64 = 4;
/// Maximum simulated time until a healed cluster serves again.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum simulated time until the cluster is formed.
const FORMATION_TIMEOUT: Duration = Duration::from_secs(30);

/// Retention of old revisions in some runs: shorter than most outages.
const SHORT_HISTORY: Duration = Duration::from_secs(2);

/// Result of a run.
pub struct SimRun {
    pub history: Vec<Record>,
    /// Checksum over all steps; equal for runs of the same seed.
    pub hash: u64,
    pub steps: u64,
}

/// Runs a seed for a number of simulated seconds. Must be called on a new thread: `entropy` seeds its hash maps.
#[must_use]
pub fn run(seed: u64, scenario: Scenario, seconds: u64) -> SimRun {
    super::entropy::seed(seed);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime without threads");
    let world = {
        let _entered = runtime.enter();
        World::new(seed)
    };
    runtime.block_on(run_cluster(world.clone(), scenario, Duration::from_secs(seconds)));
    // Do not wait for the remaining tasks: the process exits soon.
    std::mem::forget(runtime);
    let (history, hash, steps) = world.take();
    SimRun { history, hash, steps }
}

/// Random limits of the store, small enough for segments, snapshots and compactions within a run.
fn limits(rng: &mut SimRng) -> Limits {
    let entries = rng.between(40, 300);
    Limits {
        segment_bytes: 64 << 10,
        snapshot_entries: entries,
        snapshot_trail: rng.between(0, entries / 4),
        retained_log_bytes: 0,
        unused_in_memory: 1 << 20,
        incremental_snapshot_bytes: if entries.is_multiple_of(2) { 0 } else { u64::MAX },
        history_events: if rng.per_mille(200) { 150 } else { 200_000 },
        watch_backlog: if rng.per_mille(200) { 12 } else { 16_384 },
        ..Limits::default()
    }
}

async fn run_cluster(world: Arc<World>, scenario: Scenario, duration: Duration) {
    let mut rng = world.rng("shape");
    let members = if rng.per_mille(300) { 5 } else { 3 };
    let limits = scenario.limits(limits(&mut rng));
    let history = if rng.per_mille(300) { SHORT_HISTORY } else { store::DEFAULT_HISTORY };
    let cluster = SimCluster::new(world.clone(), limits, history);
    if scenario == Scenario::IncrementalSnapshots {
        (1..=members).for_each(|member| cluster.set_release(member, NEW_RELEASE));
    }
    if !form_cluster(&cluster, members).await {
        world.problem("the cluster did not form".to_owned());
        return;
    }
    let mut nemesis = Nemesis::new(&cluster, members);
    {
        let mut tasks: Vec<AbortOnDropHandle<()>> = Vec::new();
        for id in 0..CLIENTS {
            tasks.push(AbortOnDropHandle::new(tokio::spawn(
                SimClient::new(id, &cluster).run(scenario.think_ms()),
            )));
        }
        for id in 0..WATCHERS {
            tasks.push(AbortOnDropHandle::new(tokio::spawn(SimWatcher::new(id, &cluster).run())));
        }
        if scenario.has_random_faults() {
            // This interrupts the nemesis at any point, also within a fault.
            drop(tokio::time::timeout(duration, nemesis.run()).await);
        } else if let Err(problem) = scenario.run(&cluster, duration).await {
            world.problem(problem);
        }
        nemesis.heal().await;
        if !wait_for_recovery(&cluster, &mut nemesis).await {
            let states: Vec<String> =
                cluster.all_running().iter().map(|r| format!("{:?}", r.store.status())).collect();
            world.problem(format!("the healed cluster does not serve: {states:?}"));
        }
    }
    for running in cluster.all_running() {
        record_final_state(&cluster, &running).await;
    }
    if scenario == Scenario::Restore
        && let Err(problem) = super::restore::check(&cluster).await
    {
        world.problem(problem);
    }
}

async fn form_cluster(cluster: &Arc<SimCluster>, members: MemberId) -> bool {
    let forming = async {
        for id in 1..=members {
            cluster.add(id);
            if cluster.start(id).await.is_err() {
                return false;
            }
        }
        let Some(first) = cluster.running(1) else { return false };
        if first.store.init_cluster().await.is_err() {
            return false;
        }
        for id in 2..=members {
            while first.store.add_member(id, addr_of(id)).await.is_err() {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
        true
    };
    tokio::time::timeout(FORMATION_TIMEOUT, forming).await.unwrap_or(false)
}

/// Waits until every voter serves linearizable reads. Returns false on a timeout.
async fn wait_for_recovery(cluster: &Arc<SimCluster>, nemesis: &mut Nemesis) -> bool {
    let serving = async {
        loop {
            nemesis.restart_stopped().await;
            let mut all = true;
            let members = voters(cluster).await;
            for running in cluster.all_running() {
                if members.contains(&running.process.member) {
                    all &= running.store.view(Consistency::Linearizable).await.is_ok();
                }
            }
            if all && !members.is_empty() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(RECOVERY_TIMEOUT, serving).await.is_ok()
}

/// Returns the voters, or nothing while no member serves linearizable reads.
async fn voters(cluster: &Arc<SimCluster>) -> Vec<MemberId> {
    for running in cluster.all_running() {
        if running.store.view(Consistency::Linearizable).await.is_ok() {
            let status = running.store.status();
            return status.members.iter().filter(|member| member.voter).map(|member| member.id).collect();
        }
    }
    Vec::new()
}

/// Records a member's final state: all objects, and all events since the last compaction.
async fn record_final_state(cluster: &SimCluster, running: &RunningMember) {
    let world = &*cluster.world;
    let Ok(view) = running.store.view(Consistency::Linearizable).await else { return };
    let member = running.process.member;
    let seen = view.range("", None).map(|object| Seen {
        key: object.key.to_string(),
        found: Some((object.revision, token_of(&object))),
    });
    world.record(What::Final { member, revision: view.revision(), objects: seen.collect() });
    let prefix = "/".to_owned();
    let mut from = 0;
    // After an isolation, a member accepts watches again within a bounded time.
    let deadline = tokio::time::Instant::now() + RECOVERY_TIMEOUT;
    let mut stream = loop {
        match running.store.watch(WatchRequest { prefix: prefix.clone(), from, field: None }) {
            Ok(stream) => break stream,
            Err(WatchError::Compacted(compacted)) => {
                cluster.check_refusal(member, &compacted);
                from = compacted.oldest;
            }
            Err(WatchError::NoQuorum { .. }) if tokio::time::Instant::now() > deadline => {
                return world.problem(format!("member {member} refuses watches although it serves reads"));
            }
            Err(WatchError::NoQuorum { .. }) => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    };
    let watch = world.id();
    world.record(What::Watch { watch, member, prefix: prefix.clone(), from, node: None });
    while let Some(Ok(item)) = stream.next().await {
        let revision = record_item(world, watch, &item);
        if matches!(item, WatchItem::Progress(_)) && revision >= view.revision() {
            return;
        }
    }
}
