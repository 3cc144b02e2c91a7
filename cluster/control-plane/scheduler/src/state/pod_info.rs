//! A pod with the parts of its spec that decisions read, parsed once.

use super::{
    lazy_pod::LazyPod,
    selector::{Labels, Namespaces, PodSelector, Token, add_label_keys, label_selector},
};
use crate::{
    devices::extended,
    state::resources::{HostPort, PodRequests, host_ports},
};
use api::selector::Operator;
use client::{ObjectKey, Stored};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodAffinityTerm, PodSpec, Volume, WeightedPodAffinityTerm};
use kube::ResourceExt;
use rules::volumes::claims_of;
use std::{
    cmp::Reverse,
    sync::{Arc, LazyLock, OnceLock},
};

#[derive(Debug, PartialEq)]
pub struct PodInfo {
    pub pod: LazyPod,
    pub key: ObjectKey,
    uid: Box<str>,
    pub labels: Labels,
    group: Option<ObjectKey>,
    /// Volumes that name a disk, which pods of one node may not be able to share.
    pub disks: Vec<Volume>,
    /// Has `spec.nodeName`.
    pub is_bound: bool,
    pub priority: i32,
    pub requests: PodRequests,
    pub ports: Vec<HostPort>,
    /// Terms of pod affinity and anti-affinity.
    pub terms: Vec<AffinityTerm>,
    /// PersistentVolumeClaims that the pod uses.
    pub claims: Vec<ObjectKey>,
    /// ResourceClaim that the pod gets if a DeviceClass provides its extended resources; `None` if it requests none.
    pub extended_claim: Option<ObjectKey>,
    pub tokens: Vec<Token>,
    pub is_terminating: bool,
    /// Deleting a mirror pod does not stop its static pod.
    pub is_mirror: bool,
    /// It was added for a pod that may still run, and so must not displace others.
    pub is_extra_replica: bool,
    started: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AffinityTerm {
    pub kind: TermKind,
    pub topology_key: String,
    pub selector: PodSelector,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TermKind {
    Affinity,
    AntiAffinity,
    /// With its weight; that of anti-affinity is negative.
    Preferred(i32),
}

impl PodInfo {
    pub fn new(pod: Arc<Pod>) -> Arc<Self> {
        Self::parse(&pod.clone(), LazyPod::Decoded(pod))
    }

    /// Like [`PodInfo::new`], but lets the cache pack the pod.
    pub fn packed(pod: &Pod, stored: Stored<Pod>) -> Arc<Self> {
        Self::parse(pod, LazyPod::Packed(stored, OnceLock::new()))
    }

    fn parse(pod: &Pod, object: LazyPod) -> Arc<Self> {
        let spec = pod.spec.as_ref();
        let group = spec.and_then(|spec| spec.scheduling_group.as_ref()?.pod_group_name.as_deref());
        let volumes = spec.into_iter().flat_map(|spec| spec.volumes.iter().flatten());
        let namespace = pod.metadata.namespace.as_deref().unwrap_or("");
        let started = pod.status.as_ref().and_then(|status| status.start_time.as_ref());
        Arc::new(Self {
            pod: object,
            key: ObjectKey::from_object(pod),
            uid: pod.metadata.uid.as_deref().unwrap_or("").into(),
            labels: pod.labels().clone(),
            group: group.map(|name| ObjectKey::new(namespace, name)),
            disks: volumes.filter(|volume| is_disk(volume)).cloned().collect(),
            is_bound: spec.is_some_and(|spec| spec.node_name.is_some()),
            priority: spec.and_then(|spec| spec.priority).unwrap_or(0),
            requests: PodRequests::new(pod),
            ports: host_ports(pod),
            terms: affinity_terms(pod),
            claims: claims_of(pod).map(|name| ObjectKey::new(namespace, name)).collect(),
            extended_claim: extended::claim_key(pod),
            tokens: Token::from_pod(pod),
            is_terminating: pod.metadata.deletion_timestamp.is_some(),
            is_mirror: pod.annotations().contains_key("kubernetes.io/config.mirror"),
            is_extra_replica: pod.annotations().contains_key(api::annotations::EXTRA_REPLICA_FOR),
            started: started.map_or(Timestamp::MAX, |time| time.0),
        })
    }

    pub fn uid(&self) -> &str {
        &self.uid
    }

    pub fn namespace(&self) -> &str {
        &self.key.namespace
    }

    pub fn spec(&self) -> &PodSpec {
        static EMPTY: LazyLock<PodSpec> = LazyLock::new(PodSpec::default);
        self.pod.spec.as_ref().unwrap_or_else(|| &EMPTY)
    }

    pub fn scheduler_name(&self) -> &str {
        scheduler_name(&self.pod)
    }

    /// Returns the pod's PodGroup.
    pub fn group(&self) -> Option<ObjectKey> {
        self.group.clone()
    }

    pub fn matches(&self, selector: &PodSelector, namespaces: &Namespaces) -> bool {
        selector.matches(self.namespace(), &self.labels, namespaces)
    }

    pub fn terms_of_kind(&self, kind: TermKind) -> impl Iterator<Item = &AffinityTerm> {
        self.terms.iter().filter(move |term| term.kind == kind)
    }

    /// Returns a value that is higher for a higher priority, then for a pod that has run for longer.
    pub fn importance(&self) -> (i32, Reverse<Timestamp>) {
        (self.priority, Reverse(self.started))
    }
}

pub(crate) fn scheduler_name(pod: &Pod) -> &str {
    pod.spec.as_ref().and_then(|spec| spec.scheduler_name.as_deref()).unwrap_or("default-scheduler")
}

fn is_disk(volume: &Volume) -> bool {
    volume.iscsi.is_some()
        || volume.rbd.is_some()
        || volume.gce_persistent_disk.is_some()
        || volume.aws_elastic_block_store.is_some()
}

fn affinity_terms(pod: &Pod) -> Vec<AffinityTerm> {
    let Some(affinity) = pod.spec.as_ref().and_then(|spec| spec.affinity.as_ref()) else { return Vec::new() };
    let mut terms = Vec::new();
    let mut add = |kind,
                   required: &Option<Vec<_>>,
                   sign: i32,
                   preferred: &Option<Vec<WeightedPodAffinityTerm>>| {
        terms.extend(required.iter().flatten().map(|term| AffinityTerm::new(kind, term, pod)));
        terms.extend(preferred.iter().flatten().map(|weighted| {
            AffinityTerm::new(TermKind::Preferred(sign * weighted.weight), &weighted.pod_affinity_term, pod)
        }));
    };
    if let Some(rules) = &affinity.pod_affinity {
        let required = &rules.required_during_scheduling_ignored_during_execution;
        add(TermKind::Affinity, required, 1, &rules.preferred_during_scheduling_ignored_during_execution);
    }
    if let Some(rules) = &affinity.pod_anti_affinity {
        let required = &rules.required_during_scheduling_ignored_during_execution;
        add(
            TermKind::AntiAffinity,
            required,
            -1,
            &rules.preferred_during_scheduling_ignored_during_execution,
        );
    }
    terms
}

impl AffinityTerm {
    fn new(kind: TermKind, term: &PodAffinityTerm, pod: &Pod) -> Self {
        let mut labels = label_selector(term.label_selector.as_ref());
        add_label_keys(&mut labels, &term.match_label_keys, Operator::In, pod);
        add_label_keys(&mut labels, &term.mismatch_label_keys, Operator::NotIn, pod);
        let namespace_selector =
            term.namespace_selector.as_ref().map(|selector| label_selector(Some(selector)));
        let mut namespaces = term.namespaces.clone().unwrap_or_default();
        if namespaces.is_empty() && namespace_selector.is_none() {
            namespaces.push(pod.namespace().unwrap_or_default());
        }
        let selector = PodSelector { labels, namespaces, namespace_selector };
        Self { kind, topology_key: term.topology_key.clone(), selector }
    }
}
