//! The workload whose annotation applies to a pod.

use crate::{
    caches::Caches,
    common::objects::{controller_of, namespace, uid},
};
use client::{Cache, Cacheable};
use k8s_openapi::{
    api::{
        apps::v1::{Deployment, ReplicaSet, StatefulSet},
        batch::v1::{CronJob, Job},
        core::v1::{Pod, ReplicationController},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use std::sync::Arc;

pub(super) enum Workload {
    Deployment(Arc<Deployment>),
    ReplicaSet(Arc<ReplicaSet>),
    ReplicationController(Arc<ReplicationController>),
    StatefulSet(Arc<StatefulSet>),
    CronJob(Arc<CronJob>),
    Job(Arc<Job>),
}

impl Workload {
    /// Returns the topmost built-in owner. A ReplicaSet has a copy of its Deployment's annotation, also after that is removed.
    pub fn of_pod(pod: &Pod, caches: &Caches) -> Option<Self> {
        let pod = &pod.metadata;
        if let Some(set) = owner(pod, &caches.replica_sets) {
            return Some(
                owner(&set.metadata, &caches.deployments).map_or(Self::ReplicaSet(set), Self::Deployment),
            );
        }
        if let Some(job) = owner(pod, &caches.jobs) {
            return Some(owner(&job.metadata, &caches.cron_jobs).map_or(Self::Job(job), Self::CronJob));
        }
        let controller = || owner(pod, &caches.replication_controllers).map(Self::ReplicationController);
        owner(pod, &caches.stateful_sets).map(Self::StatefulSet).or_else(controller)
    }

    pub fn metadata(&self) -> &ObjectMeta {
        match self {
            Self::Deployment(workload) => &workload.metadata,
            Self::ReplicaSet(workload) => &workload.metadata,
            Self::ReplicationController(workload) => &workload.metadata,
            Self::StatefulSet(workload) => &workload.metadata,
            Self::CronJob(workload) => &workload.metadata,
            Self::Job(workload) => &workload.metadata,
        }
    }
}

fn owner<K: Cacheable>(object: &ObjectMeta, cache: &Cache<K>) -> Option<Arc<K>> {
    let reference = controller_of(object)?;
    cache.get(namespace(object), &reference.name).filter(|owner| uid(owner.meta()) == reference.uid)
}
