//! Chooses among the backups of a claim.

use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume};

use super::lineage::{Lineage, named_alike};
use super::question::{Action, Entry, Facts, Goal, Question, Verdict};
use crate::identity::Owner;
use crate::kinds::{Damage, split_attached};

const SELECT: &str = "Select one with --backup";

pub(super) fn choose(question: &Question, lineage: &Lineage<'_>) -> Verdict {
    let facts = lineage.facts;
    let label = Owner::from_volume(lineage.volume).label();
    if let Some(verdict) = named(question, &label, &lineage.nameable(), facts) {
        return verdict;
    }
    if let Some(problem) = &facts.target_problem {
        return Verdict::refuse(problem, []);
    }
    let refuse = |text: String| Verdict::refuse(text, lineage.nameable().iter().map(Entry::candidate));
    if let Goal::ClosestTo(time) = question.goal {
        let of_claim = lineage.all.iter().filter(|entry| lineage.is_of_claim(entry)).chain(&lineage.line);
        let sound = of_claim.filter(|entry| entry.facts.is_sound());
        if let Some(closest) = sound.min_by_key(|entry| entry.facts.at.duration_since(time).abs()) {
            let warning =
                (lineage.line.first() != Some(closest)).then(|| "it is not the newest one".to_owned());
            return Verdict { warning, ..accept(question, closest, facts) };
        }
    }
    // The backups of a restored cluster's former servers may still be on their disks.
    let is_gone = |entry: &&Entry| entry.facts.is_lost && !facts.was_restored;
    match lineage.line.iter().find(|entry| !is_gone(entry)) {
        _ if lineage.is_forked => {
            refuse(format!("the data has two histories since the servers were restored. {SELECT}"))
        }
        Some(newest) if newest.facts.damage.is_some() && !question.is_partial => refuse(format!(
            "its newest backup is damaged. {SELECT}, or restore what is readable with --partial"
        )),
        Some(newest) if !newest.facts.is_available() => refuse(format!(
            "no server has its newest backup. Bring the target back, or attach it with `trireme volume attach`. Or {}",
            SELECT.to_lowercase()
        )),
        Some(newest) => {
            let lost = lineage.line.first().filter(is_gone);
            let warning = lost.map(|lost| format!("the later {} is lost", lost.describe()));
            let verdict = accept(question, newest, facts);
            if verdict.action == Action::Refuse {
                refuse(verdict.text)
            } else {
                Verdict { warning, ..verdict }
            }
        }
        None if lineage.nameable().is_empty() => no_data(facts),
        None if lineage.all.iter().any(|entry| lineage.is_of_claim(entry)) || lineage.origin.is_some() => {
            refuse(format!("no server has a backup of its present data. {SELECT}"))
        }
        None => refuse(format!("the backups of {label} are of earlier claims with that name. {SELECT}")),
    }
}

pub(super) fn for_deleted_claim(question: &Question, namespace: &str, name: &str, facts: &Facts) -> Verdict {
    let claim = Owner { namespace: namespace.to_owned(), claim: name.to_owned(), claim_uid: String::new() };
    let entries = named_alike(&claim, facts);
    let volume_name =
        |entry: &Entry| split_attached(&entry.volume).map_or(&*entry.volume, |(_, volume)| volume).to_owned();
    if let Some(verdict) = named(question, &claim.label(), &entries, facts) {
        return verdict;
    }
    let Some(first) = entries.first() else {
        return facts
            .target_problem
            .as_ref()
            .map_or_else(|| no_data(facts), |problem| Verdict::refuse(problem, []));
    };
    if entries.iter().any(|entry| volume_name(entry) != volume_name(first)) {
        let text = format!("the backups of {} are of several claims with that name. {SELECT}", claim.label());
        return Verdict::refuse(text, entries.iter().map(Entry::candidate));
    }
    let mut volume = PersistentVolume::default();
    volume.metadata.name = Some(volume_name(first));
    volume.spec.get_or_insert_default().claim_ref = Some(ObjectReference {
        namespace: Some(claim.namespace),
        name: Some(claim.claim),
        uid: Some(first.facts.owner.claim_uid.clone()),
        ..ObjectReference::default()
    });
    choose(question, &Lineage::new(&volume, facts))
}

/// Decides if the user has named a backup of this claim. In a recovery, the names may be meant for other claims.
fn named(question: &Question, label: &str, entries: &[Entry], facts: &Facts) -> Option<Verdict> {
    let is_named =
        |entry: &&Entry| question.backups.iter().any(|id| !id.is_empty() && entry.facts.id.starts_with(id));
    let ids = question.backups.join(", ");
    Some(match Vec::from_iter(entries.iter().filter(is_named))[..] {
        [] if question.backups.is_empty() || question.goal == Goal::Recover => return None,
        [] => {
            let text =
                facts.target_problem.clone().unwrap_or_else(|| format!("{label} has no backup {ids:?}"));
            Verdict::refuse(text, entries.iter().map(Entry::candidate))
        }
        [one] => accept(question, one, facts),
        ref several => Verdict::refuse(
            format!("several backups begin with {ids}: name one, with more digits"),
            several.iter().map(|entry| entry.candidate()),
        ),
    })
}

/// Chooses a backup, unless its restore would fail.
fn accept(question: &Question, entry: &Entry, facts: &Facts) -> Verdict {
    let (id, server) = (entry.facts.short_id(), &entry.facts.server);
    let obstacle = if !entry.facts.is_available() {
        format!("no server has the {}", entry.describe())
    } else if entry.facts.damage == Some(Damage::Confirmed) && !question.is_partial {
        format!("backup {id} is damaged: --partial restores what is readable")
    } else if facts.stopped_servers.contains(server) {
        format!(
            "server {server} has backup {id}, and does not run. Start or remove it, or select another backup with --backup"
        )
    } else {
        return Verdict::new(Action::Restore(Box::new(entry.clone())), entry.describe());
    };
    Verdict::refuse(obstacle, [])
}

fn no_data(facts: &Facts) -> Verdict {
    Verdict::no_data(facts.is_target_unused && facts.was_restored)
}
