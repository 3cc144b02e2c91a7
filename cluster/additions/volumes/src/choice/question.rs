//! The input and the output of a choice. `POST` [`VOLUME_PLAN_PATH`] takes a [`Question`], and returns a [`Plan`].

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim};
use rules::volume_transfer::{BackupRef, Place};
use rules::volume_usage::format_bytes;
use serde::{Deserialize, Serialize};

use crate::kinds::{Backup, Record, split_attached};
use crate::protocol::DirectoryList;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Question {
    pub subjects: Vec<Subject>,
    pub goal: Goal,
    /// Beginnings of the IDs of the backups that the user has named.
    pub backups: Vec<String>,
    /// Names of the directories that the user has chosen.
    pub directories: Vec<String>,
    /// A damaged backup is acceptable.
    pub is_partial: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Subject {
    /// A volume, or the last state of a deleted one.
    Volume(Box<PersistentVolume>),
    /// A claim without a volume.
    Claim { namespace: String, name: String },
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Goal {
    /// The newest data, wherever it is.
    #[default]
    Recover,
    /// The newest backup. If the volume has lost its directory, it is the newest data.
    Backup,
    ClosestTo(Timestamp),
    /// The data that the last restore has replaced.
    TakeBack,
    /// No choice: the verdict has the whole list.
    List,
}

/// The state of the cluster. All nodes must have been asked after the subjects were read.
#[derive(Default)]
pub struct Facts {
    pub records: Vec<Arc<Record>>,
    /// The claims of the subjects, by UID, and their namespaces.
    pub claims: BTreeMap<String, (Arc<PersistentVolumeClaim>, Option<Arc<Namespace>>)>,
    pub nodes: BTreeMap<String, NodeReport>,
    /// Servers that have backups for themselves, and do not run.
    pub stopped_servers: Vec<String>,
    /// Reason why the records may lack backups.
    pub target_problem: Option<String>,
    /// The target has no directory of this cluster.
    pub is_target_unused: bool,
    /// ID of the target that this server has compared with the records, or empty.
    pub target_id: String,
    pub was_restored: bool,
}

#[derive(Clone, Debug)]
pub enum NodeReport {
    Listed(DirectoryList),
    Silent {
        is_ready: bool,
    },
    /// It has a kubelet.
    Unsupported,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Plan {
    /// The server's clock, for ages.
    pub now: Timestamp,
    /// One for each subject.
    pub verdicts: Vec<Verdict>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Verdict {
    pub action: Action,
    /// The chosen data, or the reason why there is none and what to do.
    pub text: String,
    /// The data among which the user can choose.
    pub candidates: Vec<Candidate>,
    pub warning: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    /// The volume has its newest data.
    Keep,
    /// Its restore is in progress.
    Wait,
    Restore(Box<Entry>),
    /// Switch to a later directory that exists.
    Adopt(Place),
    /// Bring back a directory that the volume has left.
    Recover(Place),
    Refuse,
    /// The claim has neither a directory nor a backup.
    NoData,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Candidate {
    /// The option that selects it, and a description.
    pub text: String,
    pub time: Timestamp,
}

/// A backup and its repository.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Entry {
    /// Name of the repository.
    pub volume: String,
    #[serde(flatten)]
    pub facts: Backup,
}

impl Verdict {
    pub fn new(action: Action, text: impl Into<String>) -> Verdict {
        Verdict { action, text: text.into(), candidates: Vec::new(), warning: None }
    }

    /// Returns the verdict for a claim without data. `may_be_unmounted`: the target may have backups on an absent disk.
    pub(super) fn no_data(may_be_unmounted: bool) -> Verdict {
        let doubt = ", and the backup target has no volumes of this cluster: is its disk mounted?";
        Verdict::new(Action::NoData, format!("no backup{}", if may_be_unmounted { doubt } else { "" }))
    }

    /// Returns whether it is certain that the claim has no data and no backup. The plan has no field for that.
    pub fn is_without_any_backup(&self) -> bool {
        *self == Verdict::no_data(false)
    }

    /// Returns the verdict for a running restore that needs the confirmation that the volume's machine is off.
    pub fn unconfirmed() -> Verdict {
        Verdict::new(Action::Wait, "its restore waits for the node, and continues without it")
    }

    pub(super) fn refuse(text: impl Into<String>) -> Verdict {
        Verdict::new(Action::Refuse, text)
    }
}

impl Facts {
    /// Returns whether the target may have backups on an absent disk.
    pub(super) fn may_be_unmounted(&self) -> bool {
        self.is_target_unused && self.was_restored
    }
}

impl NodeReport {
    /// Returns whether the node may have data that it has not listed. One with a kubelet takes no part in moves or backups.
    pub(super) fn may_hide_data(&self) -> bool {
        match self {
            NodeReport::Listed(list) => !list.lists_kept,
            NodeReport::Silent { .. } => true,
            NodeReport::Unsupported => false,
        }
    }
}

impl Entry {
    pub fn all(record: &Record) -> impl Iterator<Item = Entry> {
        record.backups.iter().map(|facts| Entry { volume: record.volume.clone(), facts: facts.clone() })
    }

    pub fn reference(&self) -> BackupRef {
        BackupRef {
            server: self.facts.server.clone(),
            repository: self.volume.clone(),
            snapshot: self.facts.id.clone(),
        }
    }

    /// Returns its ID, time, size and origin.
    pub fn describe(&self) -> String {
        let Backup { at, bytes, owner, node, .. } = &self.facts;
        let (id, time, size) = (self.facts.short_id(), at.strftime("%F %T UTC"), format_bytes(*bytes));
        let target =
            split_attached(&self.volume).map(|(target, _)| format!("in the attached target {target}"));
        let remarks = target.iter().map(String::as_str).chain(self.facts.remarks());
        let remarks = String::from_iter(remarks.flat_map(|remark| [", ", remark]));
        format!("backup {id} of {time} ({size} from {} on {node}{remarks})", owner.label())
    }

    pub(super) fn candidate(&self) -> Candidate {
        Candidate { text: format!("--{}", self.describe()), time: self.facts.at }
    }
}
