//! New pods that cannot start or do not fit, and running pods that could not start again.

use std::collections::BTreeMap;

use api::json::{Value, text};
use sharing::Filter;
use terminal::plural::counted;

use crate::changes::Changes;
use crate::objects::{Name, is_active, is_ready, read, uid};

pub fn find(changes: &Changes, filter: &Filter) -> Vec<(Name, String)> {
    let mut counts = BTreeMap::<(&Name, &str, bool), usize>::new();
    for ((key, stuck_uid), stuck) in &changes.stuck_pods {
        let has_started = |pod: &Value| is_ready(pod) || text(pod, "status.phase") == "Succeeded";
        let states = Vec::from_iter(changes.states(key).filter(|pod| uid(pod) == stuck_uid));
        if !states.iter().any(|pod| has_started(pod) || awaits_other_scheduler(pod)) {
            let last = read(&changes.after, key);
            *counts
                .entry((&stuck.workload, &stuck.cause, is_active(&last) && uid(&last) == stuck_uid))
                .or_default() += 1;
        }
    }
    let describe = |((workload, cause, remains), count): ((&Name, &str, bool), usize)| {
        let cause = filter.text(cause);
        let end = if remains { "" } else { " until a later step removes it" };
        (workload.clone(), format!("has {}{end}: {cause}", counted(count, "stuck pod", "stuck pods")))
    };
    let running = changes.unrestartable.iter().map(|(workload, cause)| {
        (workload.clone(), format!("has running pods that could not start again: {}", filter.text(cause)))
    });
    counts.into_iter().map(describe).chain(running).collect()
}

/// Returns whether a pod waits for a scheduler that does not run in the copy.
pub fn awaits_other_scheduler(pod: &Value) -> bool {
    text(pod, "spec.nodeName").is_empty() && text(pod, "spec.schedulerName") != "default-scheduler"
}
