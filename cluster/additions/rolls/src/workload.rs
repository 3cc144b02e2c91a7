//! Differences between Deployments, StatefulSets and DaemonSets.

use super::progress::Goal;
use client::Cacheable;
use k8s_openapi::api::{
    apps::v1::{DaemonSet, Deployment, StatefulSet},
    core::v1::PodTemplateSpec,
};
use kube::{Resource, core::NamespaceResourceScope};

pub(super) trait Workload:
    Cacheable + Resource<DynamicType = (), Scope = NamespaceResourceScope>
{
    /// Name of the work queue.
    const QUEUE: &'static str;
    fn template(&self) -> Option<&PodTemplateSpec>;
    fn observed_generation(&self) -> Option<i64>;
    /// Returns the goal of a roll; `None` if the controller replaces no pods. `failed_nodes` counts those with its pods.
    fn goal(&self, failed_nodes: i32) -> Option<Goal<'_>>;
}

macro_rules! common_items {
    ($queue:literal) => {
        const QUEUE: &'static str = $queue;

        fn template(&self) -> Option<&PodTemplateSpec> {
            Some(&self.spec.as_ref()?.template)
        }

        fn observed_generation(&self) -> Option<i64> {
            self.status.as_ref()?.observed_generation
        }
    };
}

impl Workload for Deployment {
    common_items!("roll-on-change-deployment");

    fn goal(&self, _failed_nodes: i32) -> Option<Goal<'_>> {
        let spec = self.spec.as_ref().filter(|spec| spec.paused != Some(true))?;
        let goal = Goal::new(&spec.template, spec.replicas.unwrap_or(1), spec.min_ready_seconds)?;
        let deadline = spec.progress_deadline_seconds.filter(|seconds| *seconds != i32::MAX);
        let deadline =
            deadline.map_or(goal.deadline, |seconds| api::formats::duration::seconds(seconds.into()));
        Some(Goal { deadline, replaces_all: true, ..goal })
    }
}

impl Workload for StatefulSet {
    common_items!("roll-on-change-statefulset");

    fn goal(&self, _failed_nodes: i32) -> Option<Goal<'_>> {
        let spec = self.spec.as_ref()?;
        let strategy = spec.update_strategy.clone().unwrap_or_default();
        let partition = strategy.rolling_update.and_then(|rolling| rolling.partition).unwrap_or(0);
        let goal = Goal::new(&spec.template, spec.replicas.unwrap_or(1) - partition, spec.min_ready_seconds);
        let waits_for_deletion = strategy.type_.as_deref() == Some("OnDelete");
        if waits_for_deletion { None } else { goal }
    }
}

impl Workload for DaemonSet {
    common_items!("roll-on-change-daemonset");

    fn goal(&self, failed_nodes: i32) -> Option<Goal<'_>> {
        let (spec, status) = self.spec.as_ref().zip(self.status.as_ref())?;
        let strategy = spec.update_strategy.clone().unwrap_or_default();
        // A failed node counts as desired if the pods tolerate its taints, and otherwise as misscheduled.
        let pods = status.desired_number_scheduled - (failed_nodes - status.number_misscheduled).max(0);
        let goal = Goal::new(&spec.template, pods, spec.min_ready_seconds);
        let waits_for_deletion = strategy.type_.as_deref() == Some("OnDelete");
        if waits_for_deletion { None } else { goal }
    }
}
