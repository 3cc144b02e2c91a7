//! `/stats/history`: usage of the node and its pods during the last day. It is kept in memory.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use observe::usage_series::{INTERVAL_SECONDS, Point, Reading, Series};
use parking_lot::Mutex;
use runtime::Runtime;

use super::machine::{Interface, MachineStats, interfaces};
use crate::pod::workers::PodWorkers;

/// Name prefixes of the node's links to its own pods and to the overlay, whose traffic would be counted twice.
const INNER_LINKS: [&str; 5] = ["trp", "trireme-", "veth", "cni", "docker"];

/// Histories by the uid of their pod; that of the node has an empty one. Clones share them.
#[derive(Clone, Default)]
pub struct UsageSeries(Arc<Mutex<HashMap<String, Series>>>);

impl UsageSeries {
    /// Takes readings. Never returns.
    pub async fn run(&self, runtime: &Runtime, workers: &PodWorkers) {
        let mut ticks = tokio::time::interval(Duration::from_secs(INTERVAL_SECONDS.into()));
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let machine = MachineStats::read();
            let mut links = interfaces("self");
            links.retain(|link| !INNER_LINKS.iter().any(|prefix| link.name.starts_with(prefix)));
            self.add("", machine.cpu_ns, machine.working_set(), &links);
            for view in workers.views().iter().filter(|view| view.is_running()) {
                let uid = view.state.uid();
                let (Some(sandbox), Ok(stats)) = (runtime.sandbox(uid), runtime.sandbox_stats(uid)) else {
                    continue;
                };
                let links =
                    if sandbox.host_network { Vec::new() } else { interfaces(&sandbox.pid.to_string()) };
                self.add(uid, stats.cpu_ns, stats.memory_working_set, &links);
                tokio::task::yield_now().await;
            }
            self.0.lock().retain(|uid, _| uid.is_empty() || workers.get(uid).is_some());
        }
    }

    fn add(&self, uid: &str, cpu_ns: u64, memory_bytes: u64, links: &[Interface]) {
        self.0.lock().entry(uid.to_owned()).or_default().add(Reading {
            time: Timestamp::now().as_millisecond() as f64 / 1e3,
            cpu_seconds: cpu_ns as f64 / 1e9,
            memory_bytes,
            received_bytes: links.iter().map(|link| link.received[0]).sum(),
            sent_bytes: links.iter().map(|link| link.sent[0]).sum(),
        });
    }

    pub fn points(&self, uid: &str) -> Vec<Point> {
        self.0.lock().get(uid).map(Series::points).unwrap_or_default()
    }
}
