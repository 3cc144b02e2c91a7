//! Metrics of pods and their containers.

use api::json::{Value, flag, get, has, items, text};

use super::samples::Source::{Condition, Custom, OneOf, Optional, Owners};
use super::samples::{CREATED, Kind, Samples, family, number};

const CONTAINERS: &str = "status.containerStatuses";
const INIT_CONTAINERS: &str = "status.initContainerStatuses";

#[rustfmt::skip]
pub(super) const PODS: Kind = Kind {
    group: "",
    resource: "pods",
    labels: &[("namespace", "metadata.namespace"), ("pod", "metadata.name"), ("uid", "metadata.uid")],
    families: &[
        family("kube_pod_info", "Node, addresses, controller and priority class of a pod.", Custom(info)),
        family("kube_pod_created", "Time of the creation.", CREATED),
        family("kube_pod_start_time", "Time at which the node accepted the pod.", Optional("status.startTime")),
        family("kube_pod_deletion_timestamp", "End of the grace period of a terminating pod.", Optional("metadata.deletionTimestamp")),
        family("kube_pod_owner", "Owners of a pod.", Owners),
        family("kube_pod_status_phase", "Phase of a pod.", OneOf("status.phase", &["Pending", "Succeeded", "Failed", "Unknown", "Running"])),
        family("kube_pod_status_reason", "Reason in the status of a pod.", OneOf("status.reason", &["Evicted", "NodeAffinity", "NodeLost", "Shutdown", "UnexpectedAdmissionError"])),
        family("kube_pod_status_ready", "Status of the condition Ready.", Condition("Ready")),
        family("kube_pod_status_scheduled", "Status of the condition PodScheduled.", Condition("PodScheduled")),
        family("kube_pod_status_unschedulable", "1 for a pod that fits no node.", Custom(unschedulable)),
        family("kube_pod_spec_volumes_persistentvolumeclaims_info", "Claims that a pod mounts.", Custom(claims)),
        family("kube_pod_container_info", "Image and ID of a container.", Custom(container_info)),
        family("kube_pod_container_resource_requests", "Requests of a container.", Custom(|pod, out| amounts(pod, "resources.requests", out))),
        family("kube_pod_container_resource_limits", "Limits of a container.", Custom(|pod, out| amounts(pod, "resources.limits", out))),
        family("kube_pod_container_status_ready", "1 if a container is ready.", Custom(|pod, out| numbers(pod, CONTAINERS, "ready", out))),
        family("kube_pod_container_status_restarts_total", "Restarts of a container.", Custom(|pod, out| numbers(pod, CONTAINERS, "restartCount", out))),
        family("kube_pod_container_status_running", "1 if a container runs.", Custom(|pod, out| states(pod, "state.running", out))),
        family("kube_pod_container_status_waiting", "1 if a container waits.", Custom(|pod, out| states(pod, "state.waiting", out))),
        family("kube_pod_container_status_terminated", "1 if a container has ended.", Custom(|pod, out| states(pod, "state.terminated", out))),
        family("kube_pod_container_status_waiting_reason", "Reason why a container waits.", Custom(|pod, out| reasons(pod, CONTAINERS, "state.waiting.reason", out))),
        family("kube_pod_container_status_terminated_reason", "Reason why a container has ended.", Custom(|pod, out| reasons(pod, CONTAINERS, "state.terminated.reason", out))),
        family("kube_pod_container_status_last_terminated_reason", "Reason why a container ended before its restart.", Custom(|pod, out| reasons(pod, CONTAINERS, "lastState.terminated.reason", out))),
        family("kube_pod_container_status_last_terminated_exitcode", "Exit code of a container before its restart.", Custom(|pod, out| numbers(pod, CONTAINERS, "lastState.terminated.exitCode", out))),
        family("kube_pod_init_container_status_restarts_total", "Restarts of an init container.", Custom(|pod, out| numbers(pod, INIT_CONTAINERS, "restartCount", out))),
        family("kube_pod_init_container_status_waiting_reason", "Reason why an init container waits.", Custom(|pod, out| reasons(pod, INIT_CONTAINERS, "state.waiting.reason", out))),
    ],
};

fn info(pod: &Value, out: &mut Samples<'_>) {
    let owner = items(pod, "metadata.ownerReferences").iter().find(|owner| flag(owner, "controller"));
    let of_owner = |field| owner.map_or("", |owner| text(owner, field));
    let labels = [
        ("host_ip", text(pod, "status.hostIP")),
        ("pod_ip", text(pod, "status.podIP")),
        ("node", text(pod, "spec.nodeName")),
        ("created_by_kind", of_owner("kind")),
        ("created_by_name", of_owner("name")),
        ("priority_class", text(pod, "spec.priorityClassName")),
        ("host_network", if flag(pod, "spec.hostNetwork") { "true" } else { "false" }),
    ];
    out.add(&labels, 1);
}

fn unschedulable(pod: &Value, out: &mut Samples<'_>) {
    if items(pod, "status.conditions")
        .iter()
        .any(|own| own["type"] == "PodScheduled" && own["status"] == "False")
    {
        out.add(&[], 1);
    }
}

fn claims(pod: &Value, out: &mut Samples<'_>) {
    for volume in items(pod, "spec.volumes").iter().filter(|volume| has(volume, "persistentVolumeClaim")) {
        let claim = text(volume, "persistentVolumeClaim.claimName");
        out.add(&[("volume", text(volume, "name")), ("persistentvolumeclaim", claim)], 1);
    }
}

fn container_info(pod: &Value, out: &mut Samples<'_>) {
    for status in items(pod, CONTAINERS) {
        let spec = items(pod, "spec.containers").iter().find(|own| own["name"] == status["name"]);
        let labels = [
            ("container", text(status, "name")),
            ("image_spec", spec.map_or("", |spec| text(spec, "image"))),
            ("image", text(status, "image")),
            ("image_id", text(status, "imageID")),
            ("container_id", text(status, "containerID")),
        ];
        out.add(&labels, 1);
    }
}

fn amounts(pod: &Value, path: &str, out: &mut Samples<'_>) {
    for container in items(pod, "spec.containers") {
        let labels = [("container", text(container, "name")), ("node", text(pod, "spec.nodeName"))];
        out.add_amounts(&labels, get(container, path));
    }
}

fn numbers(pod: &Value, list: &str, path: &str, out: &mut Samples<'_>) {
    for status in items(pod, list) {
        if let Some(value) = number(get(status, path)) {
            out.add(&[("container", text(status, "name"))], value);
        }
    }
}

fn states(pod: &Value, path: &str, out: &mut Samples<'_>) {
    for status in items(pod, CONTAINERS) {
        out.add(&[("container", text(status, "name"))], has(status, path));
    }
}

fn reasons(pod: &Value, list: &str, path: &str, out: &mut Samples<'_>) {
    for status in items(pod, list).iter().filter(|status| has(status, path)) {
        out.add(&[("container", text(status, "name")), ("reason", text(status, path))], 1);
    }
}
