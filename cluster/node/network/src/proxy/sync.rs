//! Applies the desired state to the kernel.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::conntrack::{self, Flow, FlowKind, StaleFlowFilter};
use super::random::RandomSource;
use super::removals::Removals;
use super::ruleset::{self, RulesetConfig, TABLE};
use super::service::{Frontend, Masquerade, ServiceRules};
use super::state::{Class, Delta, Owner, Scope, State};
use crate::addresses::family::{Address, Family};
use crate::kernel::drift::Monitor;
use crate::kernel::netlink::{MissingFeature, RequestError, Socket};
use crate::kernel::nft::{Batch, remove_tables};
use crate::metrics::ProxyMetrics;

/// New rules of an owner; `None` removes them.
pub type Change = (Owner, Option<ServiceRules>);

/// The kernel rejected a change. The next change rewrites the whole table.
#[derive(Debug, thiserror::Error)]
pub enum SyncError {
    #[error("nftables: {0}")]
    Nftables(#[source] RequestError),
    #[error("conntrack: {0}")]
    Conntrack(#[source] RequestError),
}

/// The service proxy of this network namespace.
pub struct Proxy {
    /// One for the table of each family; not empty.
    configs: Vec<RulesetConfig>,
    node_addresses: Vec<IpAddr>,
    metrics: ProxyMetrics,
    monitor: Monitor,
    inner: Mutex<Inner>,
    /// Set while the kernel's table matches the Services.
    synced: watch::Sender<bool>,
    last_sync: Mutex<LastSync>,
    has_removed_endpoints: Notify,
}

/// Time in which a removed endpoint can still answer the connections that were on their way to it.
const ANSWER_TIME: Duration = Duration::from_millis(500);
/// Each list walks the kernel's whole table of flows. The pause after it is this many times as long, up to a limit.
const PAUSE_PER_LIST: u32 = 25;
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// Time for which the table may lag behind the Services before the proxy is unhealthy.
const MAX_LAG: Duration = Duration::from_secs(60);

/// Size from which a transaction is sent without receiving events: about 10,000 elements.
const LARGE_BATCH_BYTES: usize = 512 << 10;

/// Status of the service proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProxyStatus {
    /// Last time at which the kernel's table matched the Services; `None` if it never did.
    pub last_synced: Option<Timestamp>,
    /// Time for which the table has not matched the Services.
    pub lag: Duration,
    /// Another program has changed the node's network, which is not repaired yet.
    pub is_damaged: bool,
}

impl ProxyStatus {
    pub fn is_healthy(&self) -> bool {
        self.lag < MAX_LAG && !self.is_damaged
    }
}

/// Times for [`ProxyStatus`].
struct LastSync {
    at: Option<Timestamp>,
    /// Start of the time without a match; `None` while the table matches.
    unsynced_since: Option<Instant>,
}

struct Inner {
    socket: Socket,
    random: RandomSource,
    state: State,
    table: TableState,
    /// Ranges of cluster IPs.
    service_ranges: Vec<IpNet>,
    removals: Removals,
}

/// State of the kernel's table.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TableState {
    /// Created by an earlier process, or absent: it stays in force until all Services are loaded.
    Inherited,
    /// Matches the desired state.
    Synced,
    /// After an error.
    Unknown,
}

impl Proxy {
    /// Opens the proxy of the current network namespace. `node_addresses`: addresses at which node ports are
    /// reachable from outside.
    pub fn open(
        configs: Vec<RulesetConfig>,
        node_addresses: Vec<IpAddr>,
        metrics: ProxyMetrics,
        monitor: Monitor,
    ) -> io::Result<Self> {
        let inner = Inner {
            socket: Socket::open()?,
            random: RandomSource::Numgen,
            state: State::default(),
            table: TableState::Inherited,
            service_ranges: Vec::new(),
            removals: Removals::default(),
        };
        let synced = watch::Sender::new(false);
        let last_sync = Mutex::new(LastSync { at: None, unsynced_since: Some(Instant::now()) });
        let inner = Mutex::new(inner);
        let has_removed_endpoints = Notify::new();
        Ok(Self {
            configs,
            node_addresses,
            metrics,
            monitor,
            inner,
            synced,
            last_sync,
            has_removed_endpoints,
        })
    }

    /// Applies changes. Before the first [`Self::load`], they are only recorded and reach the kernel with it.
    /// Blocks until the kernel has applied them.
    pub fn apply(&self, changes: Vec<Change>) -> Result<(), SyncError> {
        let mut inner = self.inner.lock();
        let delta = self.update(&mut inner, changes);
        match inner.table {
            TableState::Inherited => Ok(()),
            TableState::Synced if delta.is_empty() => Ok(()),
            TableState::Synced => self.commit(&mut inner, &delta, false),
            TableState::Unknown => self.rewrite(&mut inner, &delta),
        }
    }

    /// Sets the ranges of cluster IPs. Unless the table is in sync, they reach the kernel when it is written as a whole.
    pub fn set_service_ranges(&self, ranges: Vec<IpNet>) -> Result<(), SyncError> {
        let mut inner = self.inner.lock();
        let has_changed = inner.service_ranges != ranges;
        inner.service_ranges = ranges;
        if !has_changed || inner.table != TableState::Synced {
            return Ok(());
        }
        let batch = self.batch(|batch, _| ruleset::set_service_ranges(batch, &inner.service_ranges));
        batch.commit(&inner.socket).map_err(|error| self.fail(&mut inner, error))
    }

    /// Records the changes and writes the whole table in one transaction.
    pub fn load(&self, changes: Vec<Change>) -> Result<(), SyncError> {
        let mut inner = self.inner.lock();
        inner.removals.are_unknown = true;
        let delta = self.update(&mut inner, changes);
        self.rewrite(&mut inner, &delta)?;
        let is_used = |family| self.configs.iter().any(|config| config.cluster_cidr.family() == family);
        remove_tables(&inner.socket, |family, name| name == TABLE && !is_used(family))
            .map_err(SyncError::Nftables)
    }

    /// Returns one transaction with the changes that `write` makes in the table of each family.
    fn batch(&self, write: impl Fn(&mut Batch, &RulesetConfig)) -> Batch {
        let mut batch = Batch::new(self.configs[0].cluster_cidr.family(), TABLE);
        for config in &self.configs {
            batch.family = config.cluster_cidr.family();
            write(&mut batch, config);
        }
        batch
    }

    /// Returns whether the table matches the Services, or did so less than [`MAX_LAG`] ago.
    pub fn has_current_rules(&self) -> bool {
        let status = self.status();
        status.last_synced.is_some() && status.lag < MAX_LAG
    }

    /// Returns the status for health checks.
    pub fn status(&self) -> ProxyStatus {
        let last = self.last_sync.lock();
        let lag = last.unsynced_since.map(|since| since.elapsed()).unwrap_or_default();
        ProxyStatus { last_synced: last.at, lag, is_damaged: self.monitor.is_damaged() }
    }

    /// Watches whether the kernel's table matches the Services.
    pub fn synced(&self) -> watch::Receiver<bool> {
        self.synced.subscribe()
    }

    fn set_table_state(&self, inner: &mut Inner, table: TableState) {
        inner.table = table;
        let is_synced = table == TableState::Synced;
        let mut last = self.last_sync.lock();
        if is_synced {
            *last = LastSync { at: Some(Timestamp::now()), unsynced_since: None };
        } else {
            last.unsynced_since.get_or_insert_with(Instant::now);
        }
        self.synced.send_if_modified(|was| std::mem::replace(was, is_synced) != is_synced);
    }

    fn fail(&self, inner: &mut Inner, error: RequestError) -> SyncError {
        self.set_table_state(inner, TableState::Unknown);
        self.metrics.sync_failures.inc();
        SyncError::Nftables(error)
    }

    fn rewrite(&self, inner: &mut Inner, last: &Delta) -> Result<(), SyncError> {
        let mut delta = inner.state.full_delta();
        // Frontends that have just been removed may still have flows.
        for (slot, (old, new)) in &last.slots {
            if new.is_none() {
                delta.slots.insert(*slot, (old.clone(), None));
            }
        }
        self.metrics.full_syncs.inc();
        self.commit(inner, &delta, true)
    }

    fn commit(&self, inner: &mut Inner, delta: &Delta, is_full: bool) -> Result<(), SyncError> {
        let result = {
            let _timer = self.metrics.sync_duration.start_timer();
            let full = is_full.then(|| inner.state.full_delta());
            inner.random.commit(|random| {
                let batch = self.batch(|batch, config| {
                    if is_full {
                        ruleset::reset_table(batch, config);
                        ruleset::set_service_ranges(batch, &inner.service_ranges);
                    }
                    ruleset::apply_delta(batch, full.as_ref().unwrap_or(delta), random);
                });
                if batch.is_empty() {
                    // Host ports of a family without a table change nothing.
                    Ok(())
                } else if batch.size() < LARGE_BATCH_BYTES {
                    batch.commit(&inner.socket)
                } else {
                    self.monitor.without_table_events((&inner.socket, TABLE), || batch.commit(&inner.socket))
                }
            })
        };
        result.map_err(|error| self.fail(inner, error))?;
        self.set_table_state(inner, TableState::Synced);
        self.metrics.frontends.set(inner.state.len() as i64);
        self.metrics.last_sync.set(Timestamp::now().as_duration().as_secs_f64());
        if !is_full && !delta.changes_udp() {
            return Ok(());
        }
        let removed: BTreeSet<Frontend> =
            delta.slots.iter().filter(|(_, (_, new))| new.is_none()).map(|(slot, _)| slot.frontend).collect();
        let filter = self.stale_flow_filter(inner, &removed);
        self.delete_flows(&inner.socket, FlowKind::Udp, |flow| filter.is_stale(flow))
    }

    /// Records changes of the desired state.
    fn update(&self, inner: &mut Inner, changes: Vec<Change>) -> Delta {
        let delta = inner.state.update(changes);
        inner.removals.add(&delta);
        if !inner.removals.is_empty() {
            self.has_removed_endpoints.notify_one();
        }
        delta
    }

    /// Deletes the TCP flows that removed endpoints have not answered, so that the next SYN gets another endpoint.
    pub async fn delete_unanswered_flows(self: Arc<Self>) {
        loop {
            self.has_removed_endpoints.notified().await;
            let proxy = self.clone();
            let take = spawn_blocking(move || std::mem::take(&mut proxy.inner.lock().removals));
            // The tokio runtime is shutting down.
            let Ok(removals) = take.await else { return };
            if removals.is_empty() {
                continue;
            }
            sleep(ANSWER_TIME).await;
            let proxy = self.clone();
            let begun = Instant::now();
            if let Ok(Err(error)) = spawn_blocking(move || proxy.delete_unanswered_flows_to(&removals)).await
            {
                tracing::warn!(%error, "cannot delete the unanswered connections to removed endpoints");
            }
            sleep((begun.elapsed() * PAUSE_PER_LIST).min(MAX_PAUSE)).await;
        }
    }

    /// Uses its own socket, so that changes of the table do not wait for the list.
    fn delete_unanswered_flows_to(&self, removals: &Removals) -> Result<(), SyncError> {
        let socket = Socket::open().map_err(|error| SyncError::Conntrack(error.into()))?;
        self.delete_flows(&socket, FlowKind::UnansweredTcp, |flow| {
            removals.may_contain(flow.reply.source)
                && self.stale_flow_filter(&self.inner.lock(), &removals.frontends).is_stale(flow)
        })
    }

    fn stale_flow_filter<'a>(
        &'a self,
        inner: &'a Inner,
        removed: &'a BTreeSet<Frontend>,
    ) -> StaleFlowFilter<'a> {
        StaleFlowFilter {
            state: &inner.state,
            removed,
            service_ranges: &inner.service_ranges,
            dns: self.configs[0].dns,
            node_addresses: &self.node_addresses,
        }
    }

    fn delete_flows(
        &self,
        socket: &Socket,
        kind: FlowKind,
        is_stale: impl Fn(&Flow) -> bool,
    ) -> Result<(), SyncError> {
        for config in &self.configs {
            let stale = conntrack::list(socket, config.cluster_cidr.family(), kind, &is_stale)
                .map_err(SyncError::Conntrack)?;
            conntrack::delete(socket, &stale).map_err(SyncError::Conntrack)?;
            self.metrics.stale_flows.inc_by(stale.len() as u64);
        }
        Ok(())
    }
}

/// Writes a table with the rules of Services, to find out whether the kernel has all its features. Replaces an existing table.
pub fn try_table(config: &RulesetConfig) -> Result<(), RequestError> {
    let family = config.cluster_cidr.family();
    let socket = Socket::open().map_err(|error| match error.raw_os_error() {
        Some(libc::EPROTONOSUPPORT) => {
            RequestError::Missing(MissingFeature::of_module("nftables", "nf_tables"))
        }
        _ => error.into(),
    })?;
    RandomSource::Numgen.commit(|random| {
        let mut batch = Batch::new(family, TABLE);
        ruleset::reset_table(&mut batch, config);
        for affinity_seconds in [None, Some(1)] {
            let masquerade = Masquerade::ThisNode;
            let class = Class {
                family,
                scope: Scope::Inside,
                any_address: false,
                masquerade,
                affinity_seconds,
                endpoints: 3,
            };
            ruleset::add_class(&mut batch, class, random);
        }
        batch.commit(&socket)
    })
}

/// Lists the tracked flows, as the proxy does to delete those of removed UDP endpoints.
pub fn try_conntrack(family: Family) -> Result<(), RequestError> {
    conntrack::list(&Socket::open()?, family, FlowKind::Udp, |_| false).map(drop)
}

/// Removes the table from the current network namespace.
pub fn remove_table() -> Result<(), RequestError> {
    remove_tables(&Socket::open()?, |_, name| name == TABLE)
}
