//! Workloads by the labels of their pods, for selectors that match none.

use api::json::Value;

use crate::answer::Answer;
use crate::kinds::{DAEMON_SET, DEPLOYMENT, STATEFUL_SET};
use crate::object::Object;
use crate::snapshot::Snapshot;

const MAX_CANDIDATES: usize = 3;

/// A workload and the labels of its pods, after their likeness with the wanted ones.
type Ranked<'s> = (usize, (&'s Object, &'s Value));

/// Returns the workloads of a namespace that the user may read, each with the labels of its pods.
pub fn workloads<'s>(snapshot: &'s Snapshot, namespace: &str) -> Vec<(&'s Object, &'s Value)> {
    let lists = [DEPLOYMENT, STATEFUL_SET, DAEMON_SET].map(|kind| snapshot.list(kind, namespace));
    let all = lists.into_iter().flatten().flatten();
    all.map(|workload| (workload, &workload["spec"]["template"]["metadata"]["labels"])).collect()
}

/// Adds the labels that come nearest to those that `seeker` wants, if any have a key or value in common with them.
pub fn with_nearest(answer: Answer, snapshot: &Snapshot, seeker: &Object, wanted: &Value) -> Answer {
    ranked(snapshot, seeker, wanted).take(1).filter(|(likeness, _)| *likeness > 0).fold(answer, with_labels)
}

/// Adds the labels of the nearest few workloads. The one that a policy means by a peer may have lost all likeness with its label.
pub fn with_candidates(answer: Answer, snapshot: &Snapshot, seeker: &Object, wanted: &Value) -> Answer {
    ranked(snapshot, seeker, wanted).take(MAX_CANDIDATES).fold(answer, with_labels)
}

fn with_labels(answer: Answer, (_, (workload, labels)): Ranked<'_>) -> Answer {
    answer.with_note(&format!("The pods of {workload} have {}", api::selector::format_map(labels)))
}

/// Returns the workloads in the namespace of `seeker`, the nearest first.
fn ranked<'s>(snapshot: &'s Snapshot, seeker: &Object, wanted: &Value) -> impl Iterator<Item = Ranked<'s>> {
    let likeness = |(workload, labels): (&Object, &Value)| {
        let shared = |(key, value): (&String, &Value)| {
            let others = labels.as_object().into_iter().flatten();
            others.map(|other| usize::from(other.0 == key) + 2 * usize::from(other.1 == value)).max()
        };
        wanted.as_object().into_iter().flatten().filter_map(shared).sum::<usize>()
            + 2 * usize::from(workload.name() == seeker.name())
    };
    let all = workloads(snapshot, seeker.namespace()).into_iter();
    let mut ranked = Vec::from_iter(all.map(|found| (likeness(found), found)));
    ranked.sort_by_key(|(likeness, _)| *likeness);
    ranked.into_iter().rev()
}
