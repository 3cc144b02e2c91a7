//! Input of the decisions about a transfer.

use crate::agents::{Answer, Call, Manner};
use crate::protocol::DirectoryList;
use client::ObjectKey;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, Pod};
use rules::volume_transfer::{Place, Source, Transfer, is_ready, parse_directory};
use serde::de::{DeserializeOwned, IgnoredAny};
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
    /// Calls that were made for this snapshot.
    pub answers: Vec<(Call, Answer)>,
    pub now: Timestamp,
}

/// Relation between the source of a transfer and the volume's tenant.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Ownership {
    #[default]
    Own,
    Foreign,
    /// No readable record lists the backup.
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

impl Snapshot {
    pub fn ask<T: DeserializeOwned>(&self, call: Call) -> Result<T, Halt> {
        match self.answers.iter().find(|(own, _)| *own == call).map(|(_, answer)| answer.clone()) {
            None => Err(Halt::Call(Box::new(call))),
            Some(Answer::Body(body)) => serde_json::from_value(body)
                .map_err(|error| Halt::Blocked(format!("invalid response of an agent: {error}"))),
            Some(Answer::Failed(reason)) => Err(Halt::Blocked(reason)),
            Some(Answer::Unsupported(reason)) => Err(Halt::Fail(reason)),
        }
    }

    pub fn execute(&self, call: Call) -> Result<(), Halt> {
        self.ask::<IgnoredAny>(call).map(|_| ())
    }

    pub fn stop(&self, pod: &Pod, manner: Manner) -> Result<(), Halt> {
        self.execute(Call::Stop {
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
        Ok(self.ask::<DirectoryList>(Call::List(place.node.clone()))?.directories.contains(&place.directory))
    }

    pub fn is_sealed(&self, place: &Place) -> Result<bool, Halt> {
        Ok(self
            .ask::<DirectoryList>(Call::List(place.node.clone()))?
            .sealed_by
            .contains_key(&place.directory))
    }

    /// Returns whether a pod has had a new directory of the group. That proves a commit which a restore of the store has lost.
    pub fn is_target_used(&self) -> Result<bool, Halt> {
        let transfer = &self.transfer;
        // The failure of a found transfer lifts no seal, and retires nothing.
        let target = transfer.target().filter(|_| transfer.source != Source::Found && !self.is_deleted());
        let Some(target) = target else { return Ok(false) };
        let is_of_group = |directory: &String| {
            *directory == target.directory
                || parse_directory(directory)
                    .is_some_and(|(volume, id)| transfer.group.get(volume).is_some_and(|own| own == id))
        };
        match self.exists(&target) {
            Ok(true) => {
                Ok(self.ask::<DirectoryList>(Call::List(target.node.clone()))?.used.iter().any(is_of_group))
            }
            Err(Halt::Call(call)) => Err(Halt::Call(call)),
            Ok(false) | Err(_) => Ok(false),
        }
    }

    pub fn node(&self, node: &str) -> Option<&Node> {
        self.nodes.iter().map(|own| &**own).find(|own| own.metadata.name.as_deref() == Some(node))
    }

    pub fn is_ready(&self, node: &str) -> bool {
        self.node(node).is_some_and(is_ready)
    }

    pub fn is_source_uncordoned(&self) -> bool {
        let source = self.transfer.from.as_ref().and_then(|from| self.node(&from.node));
        source.is_some_and(|node| node.spec.as_ref().and_then(|spec| spec.unschedulable) != Some(true))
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
