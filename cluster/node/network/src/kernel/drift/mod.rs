//! Notices when other programs change the node's network in the kernel, for example with `nft flush ruleset`.
//!
//! Each part of the network has a [`DriftWatch`], and repairs its own state in its own control loop. The node's health checks fail
//! from the discovery of a change until its repair.
//!
//! Events of nftables name the table and the sender: the owner of the table writes it again. Events of links, addresses,
//! routes and neighbours do not reliably name their sender, and some removals have no event of their own: they only make
//! all parts compare the kernel with their state.
//! - `events.rs` receives the kernel's events
//! - `facts.rs` reads links, addresses, routes and neighbours for the comparison

mod events;
mod facts;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::IntCounterVec;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

pub use facts::{Fact, Facts, link_drift};

use crate::kernel::netlink::{RequestError, Socket};
use crate::kernel::nft::dump_base_chains;
use events::Events;

/// Minimum time between two repairs of a table, and between two comparisons.
const MIN_INTERVAL: Duration = Duration::from_millis(250);
/// Minimum time between two comparisons, for each pod. A comparison reads the links of all pods, and each pod that starts or ends causes one.
const INTERVAL_PER_POD: Duration = Duration::from_micros(2500);
/// Time between two comparisons without any event.
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
/// Delay before a failed repair is tried again.
pub const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Observer of the network namespace in which it was started. Clones share their state.
#[derive(Clone)]
pub struct Monitor(Arc<Shared>);

struct Shared {
    table_events: Events,
    subscribers: Mutex<Vec<Subscriber>>,
    /// Changes when links, addresses, routes or neighbours are to be compared.
    comparisons: watch::Sender<()>,
    /// Parts that are not repaired yet.
    damaged: Mutex<BTreeSet<&'static str>>,
    repairs: IntCounterVec,
    pods: AtomicU32,
}

struct Subscriber {
    /// The part that is damaged by a change of these tables.
    part: Option<&'static str>,
    is_wanted: fn(&str) -> bool,
    changed: Arc<Notify>,
}

impl Monitor {
    /// Starts to receive events. `repairs` has the label `part`.
    pub fn start(repairs: IntCounterVec, shutdown: &CancellationToken) -> io::Result<Self> {
        let monitor = Self(Arc::new(Shared {
            table_events: Events::of_tables()?,
            subscribers: Mutex::default(),
            comparisons: watch::Sender::new(()),
            damaged: Mutex::default(),
            repairs,
            pods: AtomicU32::new(0),
        }));
        let tables = monitor.clone().follow_tables();
        let routing = monitor.clone().follow_routing(Events::of_routing()?);
        tokio::spawn(shutdown.clone().run_until_cancelled_owned(futures::future::join(tables, routing)));
        Ok(monitor)
    }

    /// Returns the drift watch of a part. `is_own` selects its nftables tables by their name.
    pub fn watch(&self, part: &'static str, is_own: fn(&str) -> bool) -> DriftWatch {
        self.new_drift(part, self.subscribe(Some(part), is_own))
    }

    fn new_drift(&self, part: &'static str, changed: Arc<Notify>) -> DriftWatch {
        self.0.repairs.with_label_values(&[part]);
        DriftWatch {
            monitor: self.clone(),
            part,
            changed,
            comparisons: self.0.comparisons.subscribe(),
            is_repairing: false,
            last_error: None,
            retry_at: None,
        }
    }

    /// Returns the drift watch of a part without nftables tables.
    pub fn watch_routing(&self, part: &'static str) -> DriftWatch {
        self.new_drift(part, Arc::default())
    }

    /// Returns a notification of changes that other programs make in their own tables.
    pub fn changes_of(&self, is_wanted: fn(&str) -> bool) -> Arc<Notify> {
        self.subscribe(None, is_wanted)
    }

    /// Returns whether a part waits for its repair.
    pub fn is_damaged(&self) -> bool {
        !self.0.damaged.lock().is_empty()
    }

    /// Runs a large transaction on `table` without receiving events: while any program receives them, the kernel holds a
    /// page of memory for each changed element. Of the changes that others make meanwhile, removed tables are noticed.
    pub fn without_table_events(
        &self,
        (socket, table): (&Socket, &str),
        commit: impl FnOnce() -> Result<(), RequestError>,
    ) -> Result<(), RequestError> {
        let tables = || -> Result<BTreeSet<String>, RequestError> {
            Ok(dump_base_chains(socket)?.into_iter().map(|chain| chain.table).collect())
        };
        let mut expected = tables()?;
        expected.insert(table.to_owned());
        self.0.table_events.while_paused(commit)??;
        self.report_tables(Some(&(&expected - &tables()?)));
        Ok(())
    }

    fn subscribe(&self, part: Option<&'static str>, is_wanted: fn(&str) -> bool) -> Arc<Notify> {
        let changed = Arc::new(Notify::new());
        self.0.subscribers.lock().push(Subscriber { part, is_wanted, changed: changed.clone() });
        changed
    }

    async fn follow_tables(self) {
        loop {
            let tables = self.0.table_events.changed_tables().await;
            if self.report_tables(tables.as_ref()) {
                sleep(MIN_INTERVAL).await;
            }
        }
    }

    /// `tables`: `None` if any may have changed. Returns whether one of them has a subscriber.
    fn report_tables(&self, tables: Option<&BTreeSet<String>>) -> bool {
        let mut is_reported = false;
        for Subscriber { part, is_wanted, changed } in self.0.subscribers.lock().iter() {
            if tables.is_none_or(|tables| tables.iter().any(|table| is_wanted(table))) {
                self.0.damaged.lock().extend(part);
                changed.notify_one();
                is_reported = true;
            }
        }
        is_reported
    }

    async fn follow_routing(self, events: Events) {
        loop {
            let _is_sweep = timeout(SWEEP_INTERVAL, events.routing_changed()).await;
            self.0.comparisons.send_replace(());
            sleep(MIN_INTERVAL.max(INTERVAL_PER_POD * self.0.pods.load(Ordering::Relaxed))).await;
        }
    }
}

/// Reason for a part to look at the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Alert {
    /// Another program has changed one of its tables.
    Table,
    /// Links, addresses, routes, neighbours or sysctls may have changed.
    Compare,
}

/// The connection of one part to the [`Monitor`].
pub struct DriftWatch {
    monitor: Monitor,
    part: &'static str,
    changed: Arc<Notify>,
    comparisons: watch::Receiver<()>,
    is_repairing: bool,
    /// Logged already.
    last_error: Option<String>,
    retry_at: Option<Instant>,
}

impl DriftWatch {
    /// Waits for the next alert. After [`Alert::Table`], the part is damaged. Cancel safe.
    pub async fn alert(&mut self) -> Alert {
        tokio::select! {
            () = self.changed.notified() => {
                self.damaged("another program has changed its nftables table");
                return Alert::Table;
            }
            // The monitor has the sender.
            _ = self.comparisons.changed() => {}
            () = sleep_until(self.retry_at.unwrap_or_else(Instant::now)), if self.retry_at.is_some() => {}
        }
        self.retry_at = None;
        Alert::Compare
    }

    /// Waits for the next [`Alert::Table`]. Cancel safe.
    pub async fn table_changed(&mut self) {
        while self.alert().await != Alert::Table {}
    }

    /// Reports the number of pods with a link, which paces the comparisons of all parts.
    pub fn set_pods(&self, count: usize) {
        self.monitor.0.pods.store(count as u32, Ordering::Relaxed);
    }

    /// Reports a difference between the kernel and the part's state.
    pub fn damaged(&mut self, found: &str) {
        self.monitor.0.damaged.lock().insert(self.part);
        if !std::mem::replace(&mut self.is_repairing, true) {
            tracing::warn!(
                part = self.part,
                found,
                "the node's network was changed from outside, repairing it"
            );
        }
    }

    /// Reports that the kernel has the part's state.
    pub fn intact(&mut self) {
        self.last_error = None;
        if std::mem::take(&mut self.is_repairing) {
            self.monitor.0.repairs.with_label_values(&[self.part]).inc();
            self.monitor.0.damaged.lock().remove(self.part);
            tracing::info!(part = self.part, "the node's network is repaired");
        }
    }

    /// Reports the result of a comparison with its repair. After an error, another [`Alert::Compare`] follows soon.
    pub fn finish(&mut self, result: Result<(), impl Display>) {
        let Err(error) = result else { return self.intact() };
        self.retry_at = Some(Instant::now() + RETRY_DELAY);
        let error = error.to_string();
        if self.last_error.as_ref() != Some(&error) {
            tracing::warn!(part = self.part, error, "cannot configure the node's network, retrying");
            self.last_error = Some(error);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::register_repairs;

    #[tokio::test]
    async fn a_part_is_damaged_from_the_change_of_its_table_until_its_repair() {
        let work = || async {
            let repairs = register_repairs(&prometheus::Registry::new()).unwrap();
            let monitor = Monitor::start(repairs.clone(), &CancellationToken::new()).unwrap();
            let mut drift_watch = monitor.watch("part", |table| table == "own");
            assert!(!monitor.report_tables(Some(&["other".to_owned()].into())) && !monitor.is_damaged());
            // The table is missing after the transaction.
            monitor.without_table_events((&Socket::open().unwrap(), "own"), || Ok(())).unwrap();
            drift_watch.intact();
            assert!(monitor.is_damaged(), "the part has not seen the change yet");
            drift_watch.table_changed().await;
            drift_watch.finish(Err("refused"));
            assert!(monitor.is_damaged());
            assert_eq!(drift_watch.alert().await, Alert::Compare);
            drift_watch.intact();
            assert_eq!((monitor.is_damaged(), repairs.with_label_values(&["part"]).get()), (false, 1));
        };
        crate::kernel::netns::run_in_new(work).await.unwrap();
    }
}
