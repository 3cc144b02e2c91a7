//! The rules by which a claim gets an entry of its list.

use rules::volume_transfer::{Source, generation};

use super::directory::{Directory, Relation};
use super::list::DataList;
use super::question::{Action, Entry, Goal, NodeReport, Question, Verdict};
use crate::identity::Owner;
use crate::kinds::Damage;

const SELECT: &str = "Select data with --backup or --directory";

/// State of the volume's own directory.
enum Present {
    Exists,
    Lost,
    /// The reason, and what to do.
    Unknown(&'static str),
}

pub(super) fn decide(question: &Question, list: &DataList<'_>) -> Verdict {
    let present = present(list);
    let decided = match question.goal {
        Goal::List => Some(summary(list, &present)),
        Goal::TakeBack => Some(take_back(list, &present)),
        Goal::Recover => unless_lost(question, list, &present),
        Goal::Backup | Goal::ClosestTo(_) => None,
    };
    decided
        .or_else(|| named(question, list))
        .or_else(|| closest(question, list))
        .unwrap_or_else(|| newest(question, list, &present))
}

fn present(list: &DataList<'_>) -> Present {
    match list.current.as_ref().and_then(|place| list.facts.nodes.get(&place.node)) {
        _ if list.is_in_place => Present::Exists,
        None | Some(NodeReport::Listed(_) | NodeReport::Silent { is_ready: false }) => Present::Lost,
        Some(NodeReport::Silent { is_ready: true }) => Present::Unknown(
            "the node does not answer, but is still Ready. If it is lost, wait a minute or delete the Node, and repeat",
        ),
        Some(NodeReport::Unsupported) => Present::Unknown(
            "the node does not report whether it has the data. If it is lost, delete the Node, and repeat",
        ),
    }
}

/// Describes the volume's own directory, and what the list may lack.
fn summary(list: &DataList<'_>, present: &Present) -> Verdict {
    let text = match (&list.current, present) {
        (None, _) => "no present directory".to_owned(),
        (Some(place), state) => {
            let state = match state {
                Present::Exists => "",
                Present::Lost => ", which is lost or cannot be reached",
                Present::Unknown(_) => ", which its node does not report",
            };
            format!("present directory {} on node {}{state}", place.directory, place.node)
        }
    };
    let unasked = list.facts.nodes.iter().filter(|(_, report)| report.may_hide_data());
    let gaps = unasked.map(|(node, _)| format!("node {node} has not listed its kept data"));
    let gaps = Vec::from_iter(gaps.chain(list.facts.target_problem.clone()));
    let warning = (!gaps.is_empty()).then(|| format!("the list may be incomplete: {}", gaps.join("; ")));
    Verdict { warning, ..Verdict::new(Action::Keep, text) }
}

fn take_back(list: &DataList<'_>, present: &Present) -> Verdict {
    let last_restore = list.origin.as_ref().filter(|origin| origin.owner.has(list.volume));
    let Some(place) = last_restore.and_then(|origin| origin.replaced()) else {
        return Verdict::refuse("no restore has replaced data of the claim");
    };
    let node = &place.node;
    let replaced =
        list.directories.iter().find(|one| one.place == place && one.relation == Relation::Replaced);
    Verdict::refuse(match (replaced, list.facts.nodes.get(node)) {
        (Some(directory), _) if directory.kept.is_some() || !matches!(present, Present::Exists) => {
            return Verdict::new(Action::Recover(place.clone()), directory.describe());
        }
        (Some(_), _) => format!("node {node} has not put the replaced data aside yet: repeat the command"),
        (None, Some(NodeReport::Listed(_))) => format!("node {node} no longer has the replaced data"),
        (None, _) => format!("node {node} has the replaced data, and does not answer"),
    })
}

/// Decides a recovery, unless the volume has lost its directory or the user has named a later one.
fn unless_lost(question: &Question, list: &DataList<'_>, present: &Present) -> Option<Verdict> {
    let keep = || Verdict::new(Action::Keep, "the node has its data, which stays");
    let last = &list.last;
    if !last.id.is_empty() && !last.has_ended() {
        let node = last.from.as_ref().and_then(|from| list.facts.nodes.get(&from.node));
        let needs_node = !last.is_confirmed && matches!(node, Some(NodeReport::Silent { is_ready: false }));
        return Some(match last.source {
            Source::Node if list.is_in_place => keep(),
            Source::Node => {
                Verdict::refuse("a move is in progress. Wait for its end, or use `trireme volume cancel`")
            }
            Source::Backup(_) | Source::Kept(_) if needs_node => Verdict::unconfirmed(),
            _ => Verdict::new(Action::Wait, "its restore is in progress"),
        });
    }
    if list.later().any(|later| question.directories.contains(&later.place.directory)) {
        return None;
    }
    match present {
        Present::Lost => None,
        Present::Unknown(reason) => Some(Verdict::refuse(*reason)),
        Present::Exists if !list.is_outdated() => Some(keep()),
        Present::Exists => Some(match list.later().next() {
            Some(later) if list.is_sealed() && later.relation == Relation::Continues => {
                unasked_node(list, u64::MAX).unwrap_or_else(|| take_directory(question, list, later))
            }
            _ => Verdict::refuse(
                "its node has data, but a later move or restore has replaced that. Select a directory with --directory, or \
                 restore the claim with --in-place --backup",
            ),
        }),
    }
}

/// Decides if the user has named an entry of this claim. In a recovery, the names may be meant for other claims.
fn named(question: &Question, list: &DataList<'_>) -> Option<Verdict> {
    let names = [&question.backups[..], &question.directories[..]].concat();
    if names.is_empty() {
        return None;
    }
    let is_named =
        |entry: &Entry| question.backups.iter().any(|id| !id.is_empty() && entry.facts.id.starts_with(id));
    let backups = Vec::from_iter(list.nameable().into_iter().filter(is_named));
    let directories = Vec::from_iter(
        list.directories.iter().filter(|one| question.directories.contains(&one.place.directory)),
    );
    let names = names.join(", ");
    Some(match (&backups[..], &directories[..]) {
        ([], []) if question.goal == Goal::Recover => return None,
        ([], []) => Verdict::refuse(list.facts.target_problem.clone().unwrap_or_else(|| {
            format!("{} has no backup or directory {names:?}", Owner::from_volume(list.volume).label())
        })),
        ([backup], []) => take_backup(question, list, backup),
        ([], [directory]) => take_directory(question, list, directory),
        _ => Verdict::refuse(format!("several entries match {names}: name one, with more digits")),
    })
}

fn closest(question: &Question, list: &DataList<'_>) -> Option<Verdict> {
    let (Goal::ClosestTo(time), None) = (question.goal, &list.facts.target_problem) else { return None };
    let of_claim = list.all.iter().filter(|entry| list.is_of_claim(entry)).chain(&list.line);
    let sound = of_claim.filter(|entry| entry.facts.is_sound());
    let closest = sound.min_by_key(|entry| entry.facts.at.duration_since(time).abs())?;
    let is_newest = list.line.first() == Some(closest) && list.newer_directory(Some(closest)).is_none();
    let warning = (!is_newest).then(|| "it is not the newest data".to_owned());
    Some(Verdict { warning, ..take_backup(question, list, closest) })
}

/// Chooses the newest entry. While the volume has its directory, the user wants a backup in its place or beside it.
fn newest(question: &Question, list: &DataList<'_>, present: &Present) -> Verdict {
    let facts = list.facts;
    // The backups of a restored cluster's former servers may still be on their disks.
    let is_gone = |entry: &&Entry| entry.facts.is_lost && !facts.was_restored;
    let backup = list.line.iter().find(|entry| !is_gone(entry));
    let directory = list.newer_directory(backup);
    let mut warning =
        list.line.first().filter(is_gone).map(|lost| format!("the later {} is lost", lost.describe()));
    if let Present::Lost = present {
        let least = match directory {
            Some(directory) => directory.generation() + 1,
            None => backup.map_or(0, |backup| list.generation_of(backup)),
        };
        if let Some(refusal) = unasked_node(list, least) {
            return refusal;
        }
        if let Some(directory) = directory {
            return doubt(list, directory).unwrap_or_else(|| take_directory(question, list, directory));
        }
    } else if let Some(later) = list.later().find(|later| later.relation == Relation::Continues) {
        return Verdict::refuse(format!("the {} has later data. {SELECT}", later.describe()));
    } else if let Present::Unknown(reason) = present {
        // A directory or a backup is the right choice, depending on whether the node is lost.
        if directory.is_some() {
            return Verdict::refuse(format!("{reason}. Or {}", SELECT.to_lowercase()));
        }
    } else if let Some(directory) = directory {
        if backup.is_none() {
            return Verdict::refuse(format!("its present data has no backup. {SELECT}"));
        }
        warning = Some(format!("the {} is newer", directory.describe()));
    }
    let label = Owner::from_volume(list.volume).label();
    Verdict::refuse(match (&facts.target_problem, backup) {
        (Some(problem), _) => problem.clone(),
        _ if list.is_forked => {
            format!("the data has two histories since the servers were restored. {SELECT}")
        }
        (_, Some(newest)) if newest.facts.damage.is_some() && !question.is_partial => {
            format!("its newest backup is damaged. {SELECT}, or restore what is readable with --partial")
        }
        (_, Some(newest)) if !newest.facts.is_available() => format!(
            "no server has its newest backup. Bring the target back, or attach it with `trireme volume attach`. Or {}",
            SELECT.to_lowercase()
        ),
        (_, Some(newest)) => return Verdict { warning, ..take_backup(question, list, newest) },
        _ if list.candidates().next().is_none() => return Verdict::no_data(facts.may_be_unmounted()),
        _ if list.all.iter().any(|entry| list.is_of_claim(entry)) || list.origin.is_some() => {
            format!("no server has a backup of its present data. {SELECT}")
        }
        _ => format!("the data of {label} is of other claims with that name. {SELECT}"),
    })
}

/// Refuses unless the directory is known to have the newest data.
fn doubt(list: &DataList<'_>, directory: &Directory<'_>) -> Option<Verdict> {
    let facts = list.facts;
    let reason = match &facts.target_problem {
        _ if directory.relation != Relation::Continues || list.has_backup_beside(directory.generation()) => {
            "it is not certain which data is the newest"
        }
        _ if list.can_adopt(directory) => return None,
        _ if list.is_forked => "the data has two histories since the servers were restored",
        Some(problem) => problem,
        None if facts.may_be_unmounted() => {
            "the backup target has no volumes of this cluster, and may be unmounted"
        }
        None if list.may_miss_backup_after(directory) => {
            "the servers were restored, and this one cannot read the volume's backup target, which may have a newer backup"
        }
        None => return None,
    };
    Some(Verdict::refuse(format!("{reason}. {SELECT}")))
}

/// Refuses if a node that has not answered may have a directory of at least this generation.
fn unasked_node(list: &DataList<'_>, least: u64) -> Option<Verdict> {
    let least = least.max(list.restored());
    let former = list.former_directory();
    let may_have = |node: &str, report: &NodeReport| {
        let is_silent = matches!(report, NodeReport::Silent { .. });
        match (&list.current, former) {
            (Some(current), _) if current.node == node => false,
            // The volume may have moved anywhere since the backup of the servers.
            _ if list.facts.was_restored && is_silent => true,
            (Some(current), _) if generation(&current.directory) <= least => false,
            (_, Some(former)) if generation(&former.directory) <= least => {
                is_silent && former.node == node && generation(&former.directory) == least
            }
            _ => report.may_hide_data(),
        }
    };
    let (node, report) = list.facts.nodes.iter().find(|(node, report)| may_have(node, report))?;
    let (state, remedy) = match report {
        NodeReport::Listed(_) => ("does not list its kept data", "Upgrade it"),
        _ => ("does not answer", "Bring it back, or delete the Node if it is lost"),
    };
    Some(Verdict::refuse(format!(
        "node {node} {state}, and may have newer data. {remedy}. Or {}",
        SELECT.to_lowercase()
    )))
}

fn take_directory(question: &Question, list: &DataList<'_>, directory: &Directory<'_>) -> Verdict {
    let place = directory.place.clone();
    let action = if list.can_adopt(directory) && question.goal == Goal::Recover {
        Action::Adopt(place)
    } else {
        Action::Recover(place)
    };
    let warning = (!directory.owner().is_some_and(|owner| owner.has(list.volume))
        && matches!(directory.relation, Relation::Unproven | Relation::OtherClaim))
    .then(|| "it may have the data of an earlier tenant".to_owned());
    Verdict { warning, ..Verdict::new(action, directory.describe()) }
}

/// Chooses a backup, unless its restore would fail.
fn take_backup(question: &Question, list: &DataList<'_>, entry: &Entry) -> Verdict {
    let (id, server) = (entry.facts.short_id(), &entry.facts.server);
    Verdict::refuse(if !entry.facts.is_available() {
        format!("no server has the {}", entry.describe())
    } else if entry.facts.damage == Some(Damage::Confirmed) && !question.is_partial {
        format!("backup {id} is damaged: --partial restores what is readable")
    } else if list.facts.stopped_servers.contains(server) {
        format!(
            "server {server} has backup {id}, and does not run. Start or remove it, or select another backup with --backup"
        )
    } else {
        return Verdict::new(Action::Restore(Box::new(entry.clone())), entry.describe());
    })
}
