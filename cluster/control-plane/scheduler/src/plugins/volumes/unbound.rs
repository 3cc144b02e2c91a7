//! A volume for an unbound claim: an existing one, or a new one.

use super::capacity;
use crate::{
    reason::Unbindable,
    state::storage::{StorageObjects, VolumeStep},
};
use api::well_known::HOSTNAME_LABEL;
use k8s_openapi::api::{
    core::v1::{Node, PersistentVolume, PersistentVolumeClaim, TopologySelectorTerm},
    storage::v1::StorageClass,
};
use kube::ResourceExt;
use rules::volume_space::{SizePolicy, claim_bytes};
use rules::volumes::{
    NO_PROVISIONER, PROVISIONING_FAILURE, SELECTED_NODE, annotate, best_match, bind_volume, fits_node,
};
use std::{collections::HashMap, sync::Arc};

/// An unbound claim whose class waits for the first consumer.
pub struct UnboundClaim<'a> {
    pub claim: &'a PersistentVolumeClaim,
    class: &'a StorageClass,
    selected_node: Option<&'a String>,
    /// Existing volumes that can serve the claim, the smallest first.
    volumes: Vec<&'a PersistentVolume>,
    /// Positions in `volumes`, by the only host that can use them; `None` for the others.
    by_host: HashMap<Option<&'a str>, Vec<usize>>,
    /// Topology segments with room for a new volume; `None` if the driver does not track capacity.
    pub segments: Option<capacity::Segments>,
    /// Policy and bytes of a new local volume; `None` if it needs no promise of space, or has one.
    pub space: Option<(SizePolicy, u64)>,
}

/// Origin of a claim's volume on one node.
#[derive(Clone, Copy)]
pub enum Source<'a> {
    Existing(&'a PersistentVolume),
    New,
}

impl<'a> UnboundClaim<'a> {
    pub fn new(
        claim: &'a PersistentVolumeClaim,
        class: &'a StorageClass,
        storage: &'a StorageObjects,
    ) -> Self {
        let all: Vec<_> = storage.volumes_for(claim).collect();
        let can_serve = |volume: &&Arc<_>| best_match(claim, std::iter::once(*volume), None, false).is_some();
        let mut volumes: Vec<&PersistentVolume> = match best_match(claim, all.iter().copied(), None, true) {
            Some(reserved) => vec![reserved],
            None => all.into_iter().filter(can_serve).map(|volume| &**volume).collect(),
        };
        volumes.sort_by_cached_key(|volume| rules::volumes::capacity(volume));
        let mut by_host: HashMap<_, Vec<usize>> = HashMap::new();
        for (position, volume) in volumes.iter().enumerate() {
            by_host.entry(only_host(volume)).or_default().push(position);
        }
        let selected_node = claim.annotations().get(SELECTED_NODE);
        let segments = capacity::Segments::new(storage, class, claim);
        // The provisioner reports an invalid policy.
        let policy = SizePolicy::from_class(class).unwrap_or_default();
        let space =
            (policy != SizePolicy::Advisory && selected_node.is_none()).then(|| (policy, claim_bytes(claim)));
        Self { claim, class, selected_node, volumes, by_host, segments, space }
    }

    /// Finds a volume on the node, other than those in `taken`.
    pub fn source(&self, node: &Node, taken: &[Source]) -> Result<Source<'a>, Unbindable> {
        if let Some(selected) = self.selected_node {
            return if node.metadata.name.as_ref() == Some(selected) {
                Ok(Source::New)
            } else {
                Err(Unbindable::NoMatch)
            };
        }
        if let Some(volume) = self.existing(node, taken) {
            return Ok(Source::Existing(volume));
        }
        if matches!(self.class.provisioner.as_str(), "" | NO_PROVISIONER)
            || !topology_allows(self.class, node)
        {
            return Err(Unbindable::NoMatch);
        }
        match &self.segments {
            Some(segments) if segments.free_bytes(node).is_none() => Err(Unbindable::Capacity),
            _ => Ok(Source::New),
        }
    }

    fn existing(&self, node: &Node, taken: &[Source]) -> Option<&'a PersistentVolume> {
        if self.volumes.is_empty() {
            return None;
        }
        let is_usable = |position: &&usize| {
            let volume = self.volumes[**position];
            let is_taken = taken
                .iter()
                .any(|source| matches!(source, Source::Existing(own) if std::ptr::eq(*own, volume)));
            !is_taken && fits_node(volume, node)
        };
        let by_host: &HashMap<Option<&str>, _> = &self.by_host;
        let hosts = [None, node.labels().get(HOSTNAME_LABEL).map(String::as_str)];
        let best = hosts.iter().filter_map(|host| by_host.get(host)?.iter().find(is_usable)).min();
        best.map(|position| self.volumes[*position])
    }

    /// Returns the write that gives the claim its volume; `None` if it was made before.
    pub fn step(&self, source: Source, node: &Node) -> Option<VolumeStep> {
        match source {
            Source::Existing(volume) => bind_volume(volume, self.claim).map(Arc::new).map(VolumeStep::Bind),
            Source::New if self.selected_node.is_some() => None,
            Source::New => {
                let mut claim = self.claim.clone();
                annotate(&mut claim.metadata, SELECTED_NODE, &node.name_any());
                claim.annotations_mut().remove(PROVISIONING_FAILURE);
                Some(VolumeStep::Provision(Arc::new(claim)))
            }
        }
    }
}

/// Returns the host name that the node affinity of a local volume requires.
fn only_host(volume: &PersistentVolume) -> Option<&str> {
    let required = volume.spec.as_ref()?.node_affinity.as_ref()?.required.as_ref()?;
    let [term] = required.node_selector_terms.as_slice() else { return None };
    let rule = term
        .match_expressions
        .iter()
        .flatten()
        .find(|rule| rule.key == HOSTNAME_LABEL && rule.operator == "In")?;
    let [host] = rule.values.as_deref()? else { return None };
    Some(host)
}

/// Returns whether the class's `allowedTopologies` include the node.
pub(crate) fn topology_allows(class: &StorageClass, node: &Node) -> bool {
    let label = |key: &str| node.metadata.labels.as_ref().and_then(|labels| labels.get(key));
    let fits = |term: &TopologySelectorTerm| {
        let mut rules = term.match_label_expressions.iter().flatten();
        rules.all(|rule| label(&rule.key).is_some_and(|value| rule.values.contains(value)))
    };
    let terms = class.allowed_topologies.as_deref().unwrap_or_default();
    terms.is_empty() || terms.iter().any(fits)
}
