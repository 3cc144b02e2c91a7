//! Chooses among the directories that nodes have or keep.

use jiff::Timestamp;
use kube::ResourceExt;
use rules::volume_transfer::{Cleanup, Place, Source, Transfer, generation, place_of};

use super::lineage::Lineage;
use super::question::{Action, Candidate, Entry, NodeReport, Question, Verdict};
use crate::protocol::{DataState, DirectoryList};
use crate::sabotage::{self, Sabotage};

/// A directory of a later transfer than the volume knows, as after a restore of the servers.
struct Later<'l> {
    place: &'l Place,
    /// Its transfer is known to have committed.
    is_proven: bool,
}

impl Later<'_> {
    fn describe(&self) -> String {
        format!("directory {} on node {}", self.place.directory, self.place.node)
    }

    fn candidate(&self) -> Candidate {
        let time = i64::try_from(generation(&self.place.directory))
            .ok()
            .and_then(|microseconds| Timestamp::from_microsecond(microseconds).ok());
        let remark = if self.is_proven { "a pod has used it" } else { "no pod has used it" };
        Candidate { text: format!("--{} ({remark})", self.describe()), time: time.unwrap_or_default() }
    }
}

/// Returns the later directories, newest first.
fn later<'l>(lineage: &'l Lineage<'_>) -> Vec<Later<'l>> {
    let current = place_of(lineage.volume).map_or(0, |place| generation(&place.directory));
    let last = Transfer::read(lineage.volume).unwrap_or_default();
    let is_later = |place: &Place| {
        generation(&place.directory) >= lineage.least_generation.max(current + 1)
            && !last.cleanups.contains(&Cleanup::Retire(place.clone()))
            && (last.has_ended() || last.target().as_ref() != Some(place))
            && !sabotage::is(Sabotage::OtherNodesIgnored)
    };
    let mut directories = Vec::new();
    for (place, list) in lineage.directories.iter().filter(|(place, _)| is_later(place)) {
        let is_known = generation(&place.directory) == lineage.least_generation;
        directories.push(Later { place, is_proven: is_known || list.used.contains(&place.directory) });
    }
    directories.sort_by_key(|later| std::cmp::Reverse(generation(&later.place.directory)));
    directories
}

fn refuse(lineage: &Lineage<'_>, text: impl Into<String>) -> Verdict {
    let backups = lineage.nameable();
    Verdict::refuse(
        text,
        later(lineage).iter().map(Later::candidate).chain(backups.iter().map(Entry::candidate)),
    )
}

fn adopt(later: &Later<'_>) -> Verdict {
    Verdict::new(
        Action::Adopt(later.place.clone()),
        format!("the {}, which a later move or restore has filled", later.describe()),
    )
}

/// Returns `None` if no node has the newest data, so that a backup is needed.
pub(super) fn recover(question: &Question, lineage: &Lineage<'_>) -> Option<Verdict> {
    let current = place_of(lineage.volume);
    let listing = lineage.directories.iter().find(|(place, _)| Some(place) == current.as_ref());
    match Transfer::read(lineage.volume)
        .filter(|transfer| !transfer.has_ended())
        .map(|transfer| transfer.source)
    {
        Some(Source::Node) if listing.is_some() => return Some(keep()),
        Some(Source::Node) => {
            return Some(Verdict::refuse(
                "a move is in progress. Wait for its end, or use `trireme volume cancel`",
                [],
            ));
        }
        Some(_) => return Some(Verdict::new(Action::Wait, "its restore is in progress")),
        None => {}
    }
    let later = later(lineage);
    if let Some(named) = later.iter().find(|later| question.directories.contains(&later.place.directory)) {
        return Some(adopt(named));
    }
    if let Some((current, list)) = listing {
        return Some(with_current_directory(lineage, current, list, &later));
    }
    let obstacle = current.as_ref().and_then(|current| doubt_about_loss(lineage, current));
    let names =
        |entry: &Entry| question.backups.iter().any(|id| !id.is_empty() && entry.facts.id.starts_with(id));
    if obstacle.is_some() || lineage.nameable().iter().any(names) {
        return obstacle;
    }
    if let Some(silent) = silent_node(lineage) {
        return Some(silent);
    }
    let newest = later.first()?;
    Some(match newest.is_proven && !lineage.has_backup_beside(generation(&newest.place.directory)) {
        true => adopt(newest),
        false => refuse(
            lineage,
            "it is not certain which data is the newest. Select it with --directory or --backup",
        ),
    })
}

fn keep() -> Verdict {
    Verdict::new(Action::Keep, "the node has its data, which stays")
}

fn with_current_directory(
    lineage: &Lineage<'_>,
    current: &Place,
    list: &DirectoryList,
    later: &[Later<'_>],
) -> Verdict {
    let is_sealed = list.is_given_up(lineage.volume, current);
    let is_outdated = generation(&current.directory) < lineage.least_generation;
    match later.first() {
        Some(newest) if is_sealed && newest.is_proven => {
            silent_node(lineage).unwrap_or_else(|| adopt(newest))
        }
        _ if is_sealed || is_outdated || later.iter().any(|later| later.is_proven) => refuse(
            lineage,
            "its node has data, but a later move or restore has replaced that. Select a directory with --directory, or \
             restore the claim with --in-place --backup",
        ),
        _ => keep(),
    }
}

/// Refuses unless the volume's own directory is known to be lost.
fn doubt_about_loss(lineage: &Lineage<'_>, current: &Place) -> Option<Verdict> {
    let is_outdated = generation(&current.directory) < lineage.least_generation
        || later(lineage).iter().any(|later| later.is_proven);
    let text = match (lineage.facts.nodes.get(&current.node), lineage.facts.kept.get(current).map(|report| report.state)) {
        (None | Some(NodeReport::Silent { is_ready: false }), _) | (Some(NodeReport::Listed(_)), Some(DataState::Missing)) => return None,
        (Some(NodeReport::Listed(_)), Some(DataState::Kept)) if is_outdated => return None,
        (Some(NodeReport::Listed(_)), Some(DataState::Kept)) => format!(
            "the node keeps its data as that of a deleted volume: kubectl annotate --overwrite pv {} trireme.io/restore-data=requested",
            lineage.volume.name_any()
        ),
        (Some(NodeReport::Silent { .. }), _) => {
            "the node does not answer, but is still Ready. If it is lost, wait a minute or delete the Node, and repeat".to_owned()
        }
        _ => "the node does not report whether it has the data. If it is lost, restore the claim with --in-place".to_owned(),
    };
    Some(Verdict::refuse(text, []))
}

/// Refuses if restored servers cannot ask another node, to which the volume may have moved.
fn silent_node(lineage: &Lineage<'_>) -> Option<Verdict> {
    if !lineage.facts.was_restored {
        return None;
    }
    let current_node = place_of(lineage.volume).map(|place| place.node);
    let is_silent = |(name, report): &(&String, &NodeReport)| {
        matches!(report, NodeReport::Silent { .. }) && current_node.as_ref() != Some(*name)
    };
    let (node, _) = lineage.facts.nodes.iter().find(is_silent)?;
    let text = format!(
        "node {node} does not answer, and may have later data than the restored servers know. Bring it back, or delete the Node \
         if it is lost. Or select data with --directory or --backup"
    );
    Some(refuse(lineage, text))
}

/// Refuses the newest backup as a default while a node has a later directory, which the volume does not know.
pub(super) fn object_to_backup(lineage: &Lineage<'_>) -> Option<Verdict> {
    let text = format!(
        "the {} has later data: `trireme volume restore --all` switches to it. Or select a backup with --backup",
        later(lineage).iter().find(|later| later.is_proven)?.describe()
    );
    Some(refuse(lineage, text))
}

pub(super) fn take_back(lineage: &Lineage<'_>) -> Verdict {
    let last_restore = lineage.origin.as_ref().filter(|origin| origin.owner.has(lineage.volume));
    let Some(place) = last_restore.and_then(|origin| origin.replaced()) else {
        return Verdict::refuse("no restore of this release has replaced data of the claim", []);
    };
    let node = &place.node;
    let obstacle = match lineage.facts.kept.get(&place) {
        Some(report) if report.state == DataState::Kept => {
            let [size, expires] =
                [&report.size, &report.expires].map(|text| text.as_deref().unwrap_or("unknown"));
            let text = format!(
                "the data that the last restore has replaced ({size} on {node}, kept until {expires})"
            );
            return Verdict::new(Action::Recover(place), text);
        }
        Some(report) if report.state == DataState::InPlace => {
            format!("node {node} has not put the replaced data aside yet: repeat the command")
        }
        Some(report) => format!(
            "node {node} no longer has the replaced data: {}",
            report.reason.as_deref().unwrap_or_default()
        ),
        None => format!("node {node} has the replaced data, and does not answer"),
    };
    Verdict::refuse(obstacle, [])
}
