//! Creation of a Job's pods, and selection of superfluous ones.

use super::{
    Step,
    backoff::{backoff_after, finish_time},
    indexes::{Failures, INDEX_KEY, Indexes, index_of},
};
use crate::common::{
    objects::{creation_time, name, namespace, owner_reference, remaining, uid},
    pods::{
        TRACKING_FINALIZER, burst_size, from_template, is_tracked, node_name, phase, ready_since,
        restart_count,
    },
};
use k8s_openapi::api::core::v1::{EnvVar, EnvVarSource, ObjectFieldSelector, Pod};
use std::{
    cmp::Reverse,
    collections::{BTreeSet, HashSet},
    sync::Arc,
    time::Duration,
};

pub(super) const INDEX_VARIABLE: &str = "JOB_COMPLETION_INDEX";
/// Length to which the API cuts a `generateName`.
const MAX_NAME_PREFIX: usize = 58;

impl Step<'_> {
    /// Creates `number` pods, except for indexes that are in backoff.
    pub(super) fn create_pods(&mut self, number: usize) {
        // Creating these triggers the next reconciliation.
        let number = if number > 1 { number.min(burst_size(&self.spec.template)) } else { number };
        if !self.is_indexed() {
            self.create = vec![self.pod(); number];
            return;
        }
        for index in self.missing_indexes(number) {
            match self.index_backoff(index) {
                Some(delay) => self.reconcile_after(delay),
                None => self.create.push(self.indexed_pod(index)),
            }
        }
    }

    /// Returns the active pods beyond `desired`. For an Indexed Job these are first of all pods with an invalid or
    /// duplicate index.
    pub(super) fn superfluous_pods(&self, desired: usize) -> Vec<Arc<Pod>> {
        if !self.is_indexed() && self.active.len() <= desired {
            return Vec::new();
        }
        let mut surplus = self.active.clone();
        surplus.sort_by_cached_key(|pod| progress(pod));
        let mut needed = surplus.len();
        if self.is_indexed() {
            let mut seen = BTreeSet::new();
            let valued =
                surplus.iter().rev().filter(|pod| self.index(pod).is_some_and(|index| seen.insert(index)));
            let valued: HashSet<String> = valued.map(|pod| uid(&pod.metadata).to_owned()).collect();
            surplus.sort_by_key(|pod| valued.contains(uid(&pod.metadata)));
            needed = valued.len();
        }
        surplus.truncate(surplus.len() - needed.min(desired));
        surplus
    }

    /// Returns the first indexes that are neither completed, failed, nor in progress.
    fn missing_indexes(&self, number: usize) -> Vec<i32> {
        let working = self.pods.iter().filter(|pod| self.occupies_slot(pod));
        let occupied: BTreeSet<i32> = working.filter_map(|pod| index_of(pod)).collect();
        let Indexes { completed, failed, .. } = &self.indexes;
        let is_free = |index: &i32| ![&occupied, completed, failed].iter().any(|set| set.contains(index));
        (0..self.spec.completions.unwrap_or(0)).filter(is_free).take(number).collect()
    }

    /// Returns the remaining backoff of an index, if the Job has a backoff limit per index.
    fn index_backoff(&self, index: i32) -> Option<Duration> {
        let last = self.indexes.last_failures.get(&index)?;
        let failures = Failures::from_annotations(last).total().saturating_add(1);
        remaining(finish_time(last), backoff_after(failures), self.now)
    }

    fn pod(&self) -> Pod {
        let meta = &self.job.metadata;
        let mut pod =
            from_template(&self.spec.template, name(meta), namespace(meta), owner_reference(self.job));
        if !is_tracked(&pod) {
            pod.metadata.finalizers.get_or_insert_default().push(TRACKING_FINALIZER.into());
        }
        pod
    }

    fn indexed_pod(&self, index: i32) -> Pod {
        let mut pod = self.pod();
        let job = name(&self.job.metadata);
        let suffix = format!("-{index}-");
        let room = MAX_NAME_PREFIX - suffix.len();
        pod.metadata.generate_name = Some(format!("{job:.room$}{suffix}"));
        let annotations = pod.metadata.annotations.get_or_insert_default();
        annotations.insert(INDEX_KEY.into(), index.to_string());
        if self.spec.backoff_limit_per_index.is_some() {
            let last = self.indexes.last_failures.get(&index);
            let failures = last.map(|last| Failures::from_annotations(last).add(self.counts(last)));
            failures.unwrap_or_default().annotate(annotations);
        }
        pod.metadata.labels.get_or_insert_default().insert(INDEX_KEY.into(), index.to_string());
        let spec = pod.spec.get_or_insert_default();
        spec.hostname = Some(format!("{job}-{index}"));
        let variable = index_variable();
        for container in spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten()) {
            let env = container.env.get_or_insert_default();
            if !env.iter().any(|known| known.name == INDEX_VARIABLE) {
                env.push(variable.clone());
            }
        }
        pod
    }
}

/// Sort key for deletion: pods that have done the least work come first. Unlike for replicas, times are compared exactly.
fn progress(pod: &Pod) -> impl Ord + use<> {
    let state = (node_name(pod).is_some(), phase(pod) != "Pending", phase(pod) == "Running");
    let age = Reverse(creation_time(&pod.metadata));
    (state, ready_since(pod).map(Reverse), Reverse(restart_count(pod)), age, pod.metadata.uid.clone())
}

/// Environment variable with the index of the pod.
fn index_variable() -> EnvVar {
    let field_path = format!("metadata.labels['{INDEX_KEY}']");
    let field = ObjectFieldSelector { api_version: None, field_path };
    EnvVar {
        name: INDEX_VARIABLE.into(),
        value_from: Some(EnvVarSource { field_ref: Some(field), ..EnvVarSource::default() }),
        ..EnvVar::default()
    }
}
