//! Input of the decisions about a transfer.

use crate::agents::{Assignment, CallError, Command, Manner};
use crate::protocol::{DirectoryList, JobStatus, SourceStatus};
use client::ObjectKey;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, Pod};
use rules::volume_transfer::{Place, Source, SourceRequest, Transfer, is_ready, parse_directory};
use std::sync::Arc;

pub(super) struct Snapshot {
    pub volume: PersistentVolume,
    pub transfer: Transfer,
    /// Records of the other volumes of the group. They must be read from the API, after the volume.
    pub peers: Vec<Transfer>,
    /// Nodes, and the pods of the claim. Both may be stale.
    pub nodes: Vec<Arc<Node>>,
    pub pods: Vec<Arc<Pod>>,
    pub keeps_data: bool,
    pub ownership: Ownership,
    pub answers: Answers,
    pub now: Timestamp,
}

/// A request whose answer a decision needs.
#[derive(Clone)]
pub(super) enum Call {
    /// Lists the directories of a node.
    List(String),
    OpenSource((Place, SourceRequest)),
    /// Starts a job, or reads its state.
    Job(Box<Assignment>),
    Execute(Command),
}

/// The calls that were made for one snapshot, and their results.
#[derive(Default)]
pub(super) struct Answers {
    pub lists: Answered<String, DirectoryList>,
    pub sources: Answered<(Place, SourceRequest), SourceStatus>,
    pub jobs: Answered<Box<Assignment>, JobStatus>,
    pub commands: Answered<Command, ()>,
}

type Answered<Request, Response> = Vec<(Request, Result<Response, CallError>)>;

/// Relation between the source of a transfer and the volume's tenant.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Ownership {
    #[default]
    Own,
    Foreign,
    /// No record lists the backup.
    Unknown,
}

/// Reason why a decision has no next record.
pub(super) enum Halt {
    /// It needs the answer to this call.
    Call(Box<Call>),
    /// An obstacle that may pass.
    Blocked(String),
    Fail(String),
}

/// Returns the response to a request. Until there is one, it halts the decision with the `call` that makes the request.
fn answer<Request: PartialEq, Response>(
    answered: &Answered<Request, Response>,
    request: Request,
    call: fn(Request) -> Call,
) -> Result<&Response, Halt> {
    match answered.iter().find(|(sent, _)| *sent == request) {
        None => Err(Halt::Call(Box::new(call(request)))),
        Some((_, Ok(response))) => Ok(response),
        Some((_, Err(error @ CallError::Failed { .. }))) => Err(Halt::Blocked(error.to_string())),
        Some((_, Err(error @ CallError::Kubelet { .. }))) => Err(Halt::Fail(error.to_string())),
    }
}

pub(super) fn is_cordoned(node: &Node) -> bool {
    node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true))
}

impl Snapshot {
    pub fn list(&self, node: &str) -> Result<&DirectoryList, Halt> {
        answer(&self.answers.lists, node.to_owned(), Call::List)
    }

    pub fn open_source(&self, place: &Place, request: SourceRequest) -> Result<&SourceStatus, Halt> {
        answer(&self.answers.sources, (place.clone(), request), Call::OpenSource)
    }

    pub fn poll_job(&self, assignment: Assignment) -> Result<&JobStatus, Halt> {
        answer(&self.answers.jobs, Box::new(assignment), Call::Job)
    }

    pub fn execute(&self, command: Command) -> Result<(), Halt> {
        answer(&self.answers.commands, command, Call::Execute).copied()
    }

    pub fn stop(&self, pod: &Pod, manner: Manner) -> Result<(), Halt> {
        self.execute(Command::Stop {
            pod: ObjectKey::from_object(pod),
            uid: pod.metadata.uid.clone().unwrap_or_default(),
            manner,
        })
    }

    /// Returns whether a complete directory exists.
    pub fn exists(&self, place: &Place) -> Result<bool, Halt> {
        if !self.is_ready(&place.node) {
            let state = if self.node(&place.node).is_some() { "ready" } else { "in the cluster" };
            return Err(Halt::Blocked(format!("node {} is not {state}", place.node)));
        }
        Ok(self.list(&place.node)?.directories.contains(&place.directory))
    }

    pub fn is_sealed(&self, place: &Place) -> Result<bool, Halt> {
        Ok(self.list(&place.node)?.sealed_by.contains_key(&place.directory))
    }

    /// Returns whether a pod has had a new directory of the group. That proves a commit which a restore of the store has lost.
    pub fn is_target_used(&self) -> Result<bool, Halt> {
        let transfer = &self.transfer;
        // The failure of a found transfer lifts no seal, and retires nothing.
        if transfer.source == Source::Found || self.is_deleted() {
            return Ok(false);
        }
        let Some(target) = transfer.target() else { return Ok(false) };
        let is_of_group = |directory: &String| {
            *directory == target.directory
                || parse_directory(directory).is_some_and(|(volume, id)| {
                    transfer.group.get(volume).is_some_and(|member_id| member_id == id)
                })
        };
        match self.exists(&target) {
            Ok(true) => Ok(self.list(&target.node)?.used.iter().any(is_of_group)),
            Err(Halt::Call(call)) => Err(Halt::Call(call)),
            Ok(false) | Err(_) => Ok(false),
        }
    }

    pub fn node(&self, name: &str) -> Option<&Node> {
        self.nodes.iter().map(Arc::as_ref).find(|node| node.metadata.name.as_deref() == Some(name))
    }

    pub fn is_ready(&self, node: &str) -> bool {
        self.node(node).is_some_and(is_ready)
    }

    pub fn is_source_uncordoned(&self) -> bool {
        let source = self.transfer.from.as_ref().and_then(|from| self.node(&from.node));
        source.is_some_and(|node| !is_cordoned(node))
    }

    /// Returns whether the volume is being deleted, and has no claim that holds this up.
    pub fn is_deleted(&self) -> bool {
        let phase = self.volume.status.as_ref().and_then(|status| status.phase.as_deref());
        self.volume.metadata.deletion_timestamp.is_some() && phase != Some("Bound")
    }

    /// Returns the peers whose records are of this group.
    pub fn members(&self) -> impl Iterator<Item = &Transfer> {
        self.peers
            .iter()
            .filter(|peer| peer.group == self.transfer.group && peer.to_node == self.transfer.to_node)
    }

    /// Returns the seconds since a Unix time. A clock that was set back must not prolong a wait.
    pub fn seconds_since(&self, time_s: i64) -> i64 {
        (self.now.as_second() - time_s).abs()
    }
}
