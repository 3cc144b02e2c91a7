//! Watches are fresh: a watch progresses or ends. Its progress notices are not older than the newest write that was
//! acknowledged some seconds before.

use std::collections::BTreeMap;

use super::facts::Facts;
use crate::history::{Outcome, What};

/// Time after which an open watch has caught up or ended. Members with slow disks and connections need some, and so do
/// those that have just joined or returned.
const MAX_LAG_MS: u64 = 12_000;

pub fn check(facts: &Facts) -> Vec<String> {
    // Time to the newest revision that was acknowledged by then.
    let mut acknowledged: BTreeMap<u64, u64> = BTreeMap::new();
    let mut newest = 0;
    let names: BTreeMap<u64, String> = facts.watches.iter().map(|watch| (watch.id, watch.name())).collect();
    let mut opened = BTreeMap::new();
    let mut broken = BTreeMap::new();
    for record in facts.records {
        match &record.what {
            What::Return { outcome: Outcome::Applied { revision }, .. } if *revision > newest => {
                newest = *revision;
                acknowledged.insert(record.at_ms, newest);
            }
            What::Watch { watch, .. } => {
                opened.insert(*watch, record.at_ms);
            }
            What::Progress { watch, revision } if record.at_ms >= opened[watch] + MAX_LAG_MS => {
                let before_ms = record.at_ms.saturating_sub(MAX_LAG_MS);
                let expected = acknowledged.range(..before_ms).next_back().map_or(0, |(_, newest)| *newest);
                if *revision < expected {
                    let name = names.get(watch).map_or("a watch", String::as_str);
                    let at_ms = record.at_ms;
                    broken.entry(*watch).or_insert_with(|| {
                        format!("{name}: at {at_ms} ms it was up to date with {revision}, but {expected} was written before {before_ms} ms")
                    });
                }
            }
            _ => {}
        }
    }
    broken.into_values().collect()
}
