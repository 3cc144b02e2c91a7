//! Metrics of workloads and their autoscalers.

use super::samples::Source::{Condition, Conditions, Info, Number, Optional, Owners};
use super::samples::{CREATED, Kind, family};

#[rustfmt::skip]
pub(super) const DEPLOYMENTS: Kind = Kind {
    group: "apps",
    resource: "deployments",
    labels: &[("namespace", "metadata.namespace"), ("deployment", "metadata.name")],
    families: &[
        family("kube_deployment_created", "Time of the creation.", CREATED),
        family("kube_deployment_metadata_generation", "Generation of the spec.", Number("metadata.generation")),
        family("kube_deployment_status_observed_generation", "Generation that the controller has seen.", Number("status.observedGeneration")),
        family("kube_deployment_status_condition", "Status of each condition.", Conditions),
        family("kube_deployment_spec_replicas", "Desired pods.", Number("spec.replicas")),
        family("kube_deployment_spec_paused", "1 if the rollout is paused.", Number("spec.paused")),
        family("kube_deployment_status_replicas", "Pods.", Number("status.replicas")),
        family("kube_deployment_status_replicas_ready", "Ready pods.", Number("status.readyReplicas")),
        family("kube_deployment_status_replicas_available", "Available pods.", Number("status.availableReplicas")),
        family("kube_deployment_status_replicas_unavailable", "Desired pods that are not available.", Number("status.unavailableReplicas")),
        family("kube_deployment_status_replicas_updated", "Pods with the current template.", Number("status.updatedReplicas")),
    ],
};

#[rustfmt::skip]
pub(super) const REPLICA_SETS: Kind = Kind {
    group: "apps",
    resource: "replicasets",
    labels: &[("namespace", "metadata.namespace"), ("replicaset", "metadata.name")],
    families: &[
        family("kube_replicaset_created", "Time of the creation.", CREATED),
        family("kube_replicaset_owner", "Owners of a ReplicaSet.", Owners),
        family("kube_replicaset_spec_replicas", "Desired pods.", Number("spec.replicas")),
        family("kube_replicaset_status_replicas", "Pods.", Number("status.replicas")),
        family("kube_replicaset_status_ready_replicas", "Ready pods.", Number("status.readyReplicas")),
    ],
};

#[rustfmt::skip]
pub(super) const STATEFUL_SETS: Kind = Kind {
    group: "apps",
    resource: "statefulsets",
    labels: &[("namespace", "metadata.namespace"), ("statefulset", "metadata.name")],
    families: &[
        family("kube_statefulset_created", "Time of the creation.", CREATED),
        family("kube_statefulset_metadata_generation", "Generation of the spec.", Number("metadata.generation")),
        family("kube_statefulset_status_observed_generation", "Generation that the controller has seen.", Number("status.observedGeneration")),
        family("kube_statefulset_replicas", "Desired pods.", Number("spec.replicas")),
        family("kube_statefulset_status_replicas", "Pods.", Number("status.replicas")),
        family("kube_statefulset_status_replicas_ready", "Ready pods.", Number("status.readyReplicas")),
        family("kube_statefulset_status_replicas_available", "Available pods.", Number("status.availableReplicas")),
        family("kube_statefulset_status_replicas_current", "Pods of the current revision.", Number("status.currentReplicas")),
        family("kube_statefulset_status_replicas_updated", "Pods of the update revision.", Number("status.updatedReplicas")),
        family("kube_statefulset_status_current_revision", "Revision of the pods before a rollout.", Info(&[("revision", "status.currentRevision")])),
        family("kube_statefulset_status_update_revision", "Revision of the template.", Info(&[("revision", "status.updateRevision")])),
    ],
};

#[rustfmt::skip]
pub(super) const DAEMON_SETS: Kind = Kind {
    group: "apps",
    resource: "daemonsets",
    labels: &[("namespace", "metadata.namespace"), ("daemonset", "metadata.name")],
    families: &[
        family("kube_daemonset_created", "Time of the creation.", CREATED),
        family("kube_daemonset_metadata_generation", "Generation of the spec.", Number("metadata.generation")),
        family("kube_daemonset_status_observed_generation", "Generation that the controller has seen.", Number("status.observedGeneration")),
        family("kube_daemonset_status_desired_number_scheduled", "Nodes that should run a pod.", Number("status.desiredNumberScheduled")),
        family("kube_daemonset_status_current_number_scheduled", "Nodes that should run a pod and have one.", Number("status.currentNumberScheduled")),
        family("kube_daemonset_status_updated_number_scheduled", "Nodes whose pod has the current template.", Number("status.updatedNumberScheduled")),
        family("kube_daemonset_status_number_misscheduled", "Nodes that have a pod but should not.", Number("status.numberMisscheduled")),
        family("kube_daemonset_status_number_ready", "Nodes whose pod is ready.", Number("status.numberReady")),
        family("kube_daemonset_status_number_available", "Nodes whose pod is available.", Number("status.numberAvailable")),
        family("kube_daemonset_status_number_unavailable", "Nodes that lack an available pod.", Number("status.numberUnavailable")),
    ],
};

#[rustfmt::skip]
pub(super) const JOBS: Kind = Kind {
    group: "batch",
    resource: "jobs",
    labels: &[("namespace", "metadata.namespace"), ("job_name", "metadata.name")],
    families: &[
        family("kube_job_created", "Time of the creation.", CREATED),
        family("kube_job_info", "1 for each Job.", Info(&[])),
        family("kube_job_owner", "Owners of a Job.", Owners),
        family("kube_job_complete", "Status of the condition Complete.", Condition("Complete")),
        family("kube_job_failed", "Status of the condition Failed.", Condition("Failed")),
        family("kube_job_spec_completions", "Pods that have to succeed.", Optional("spec.completions")),
        family("kube_job_status_active", "Pending and running pods.", Number("status.active")),
        family("kube_job_status_succeeded", "Succeeded pods.", Number("status.succeeded")),
        family("kube_job_status_failed", "Failed pods.", Number("status.failed")),
        family("kube_job_status_start_time", "Time of the start.", Optional("status.startTime")),
        family("kube_job_status_completion_time", "Time of the success.", Optional("status.completionTime")),
    ],
};

#[rustfmt::skip]
pub(super) const CRON_JOBS: Kind = Kind {
    group: "batch",
    resource: "cronjobs",
    labels: &[("namespace", "metadata.namespace"), ("cronjob", "metadata.name")],
    families: &[
        family("kube_cronjob_created", "Time of the creation.", CREATED),
        family("kube_cronjob_info", "Schedule and concurrency policy.", Info(&[("schedule", "spec.schedule"), ("concurrency_policy", "spec.concurrencyPolicy")])),
        family("kube_cronjob_spec_suspend", "1 if it is suspended.", Number("spec.suspend")),
        family("kube_cronjob_status_last_schedule_time", "Time of the last Job.", Optional("status.lastScheduleTime")),
        family("kube_cronjob_status_last_successful_time", "Time of the last success.", Optional("status.lastSuccessfulTime")),
    ],
};

#[rustfmt::skip]
pub(super) const AUTOSCALERS: Kind = Kind {
    group: "autoscaling",
    resource: "horizontalpodautoscalers",
    labels: &[("namespace", "metadata.namespace"), ("horizontalpodautoscaler", "metadata.name")],
    families: &[
        family("kube_horizontalpodautoscaler_info", "Target of an autoscaler.", Info(&[("scaletargetref_api_version", "spec.scaleTargetRef.apiVersion"), ("scaletargetref_kind", "spec.scaleTargetRef.kind"), ("scaletargetref_name", "spec.scaleTargetRef.name")])),
        family("kube_horizontalpodautoscaler_status_condition", "Status of each condition.", Conditions),
        family("kube_horizontalpodautoscaler_spec_min_replicas", "Lower limit of pods.", Number("spec.minReplicas")),
        family("kube_horizontalpodautoscaler_spec_max_replicas", "Upper limit of pods.", Number("spec.maxReplicas")),
        family("kube_horizontalpodautoscaler_status_current_replicas", "Pods of the target.", Number("status.currentReplicas")),
        family("kube_horizontalpodautoscaler_status_desired_replicas", "Pods that the autoscaler has computed.", Number("status.desiredReplicas")),
    ],
};
