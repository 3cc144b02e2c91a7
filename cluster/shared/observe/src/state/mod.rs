//! Metrics about the state of API objects, with the names and labels of kube-state-metrics. Pure.
//!
//! - `samples.rs` the text format
//! - `pods.rs`, `workloads.rs`, `cluster.rs` tables of the metrics of each kind

mod cluster;
mod pods;
mod samples;
mod workloads;

pub use samples::{Family, Kind};

/// All kinds that have metrics.
pub const KINDS: [Kind; 15] = [
    cluster::NAMESPACES,
    cluster::NODES,
    cluster::VOLUMES,
    cluster::CLAIMS,
    cluster::QUOTAS,
    cluster::SERVICES,
    cluster::BUDGETS,
    workloads::DEPLOYMENTS,
    workloads::REPLICA_SETS,
    workloads::STATEFUL_SETS,
    workloads::DAEMON_SETS,
    workloads::JOBS,
    workloads::CRON_JOBS,
    workloads::AUTOSCALERS,
    pods::PODS,
];

#[cfg(test)]
mod tests {
    use api::json::{Value, json};

    use super::*;

    /// Checks the samples of an object `shop/web`. A line with `!` is the start of a sample that must not exist.
    fn check(resource: &str, mut object: Value, expected: &str) {
        for (field, value) in [("name", "web"), ("namespace", "shop"), ("uid", "u")] {
            object["metadata"][field] = value.into();
        }
        let mut text = String::new();
        KINDS.iter().find(|kind| kind.resource == resource).unwrap().write_samples(&object, &mut text);
        for line in expected.lines().map(str::trim) {
            match line.strip_prefix('!') {
                Some(absent) => assert!(!text.contains(absent), "{absent} in\n{text}"),
                None => assert!(text.lines().any(|own| own == line), "no {line} in\n{text}"),
            }
        }
    }

    #[test]
    fn pods_have_the_samples_of_kube_state_metrics() {
        let resources =
            json!({"requests": {"cpu": "250m", "example.com/gpu": "1"}, "limits": {"memory": "1Mi"}});
        let status = json!({"name": "c", "restartCount": 3, "state": {"waiting": {"reason": "Crash\"Loop"}},
            "lastState": {"terminated": {"reason": "OOMKilled", "exitCode": 137}}});
        let pod = json!({"metadata": {"creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"nodeName": "n", "containers": [{"name": "c", "resources": resources}]},
            "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "False"}], "containerStatuses": [status]}});
        let expected = r#"kube_pod_created{} 1767225600
            kube_pod_status_phase{,phase="Running"} 1
            kube_pod_status_phase{,phase="Failed"} 0
            kube_pod_status_ready{,condition="false"} 1
            kube_pod_status_ready{,condition="true"} 0
            kube_pod_owner{,owner_kind="",owner_name="",owner_is_controller=""} 1
            kube_pod_container_resource_requests{,container="c",node="n",resource="cpu",unit="core"} 0.25
            kube_pod_container_resource_requests{,container="c",node="n",resource="example_com_gpu",unit="integer"} 1
            kube_pod_container_resource_limits{,container="c",node="n",resource="memory",unit="byte"} 1048576
            kube_pod_container_status_restarts_total{,container="c"} 3
            kube_pod_container_status_waiting_reason{,container="c",reason="Crash\"Loop"} 1
            kube_pod_container_status_last_terminated_reason{,container="c",reason="OOMKilled"} 1
            !kube_pod_container_status_terminated_reason
            !kube_pod_deletion_timestamp"#;
        check("pods", pod, &expected.replace('{', r#"{namespace="shop",pod="web",uid="u""#));
    }

    #[test]
    fn other_kinds_have_the_samples_of_kube_state_metrics() {
        let available = json!([{"type": "Available", "status": "True", "reason": "R"}]);
        check(
            "deployments",
            json!({"spec": {"replicas": 2}, "status": {"conditions": available}}),
            r#"kube_deployment_spec_replicas{namespace="shop",deployment="web"} 2
            kube_deployment_status_replicas_available{namespace="shop",deployment="web"} 0
            kube_deployment_status_condition{namespace="shop",deployment="web",condition="Available",status="true"} 1"#,
        );
        check(
            "nodes",
            json!({"metadata": {"labels": {"node-role.kubernetes.io/db": ""}}, "status": {"allocatable": {"pods": "110"}},
                "spec": {"taints": [{"key": "k", "effect": "NoSchedule"}]}}),
            r#"kube_node_role{node="web",role="db"} 1
            kube_node_spec_unschedulable{node="web"} 0
            kube_node_spec_taint{node="web",key="k",value="",effect="NoSchedule"} 1
            kube_node_status_allocatable{node="web",resource="pods",unit="integer"} 110"#,
        );
        check(
            "jobs",
            json!({"status": {"conditions": [{"type": "Failed", "status": "True"}]}}),
            r#"kube_job_failed{namespace="shop",job_name="web",condition="true"} 1
            !kube_job_complete
            !kube_job_status_start_time"#,
        );
        check(
            "resourcequotas",
            json!({"status": {"hard": {"requests.cpu": "2"}, "used": {"requests.cpu": "500m"}}}),
            r#"kube_resourcequota{namespace="shop",resourcequota="web",resource="requests.cpu",type="used"} 0.5"#,
        );
        check("namespaces", json!({}), r#"kube_namespace_status_phase{namespace="web",phase="Active"} 0"#);
    }

    #[test]
    fn names_are_unique_and_any_object_has_valid_samples() {
        let mut names: Vec<&str> =
            KINDS.iter().flat_map(|kind| kind.families).map(|family| family.name).collect();
        let count = names.len();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), count);
        let valid = regex::Regex::new(r#"^kube_[a-z_]+\{([a-z_]+="[^"]*",?)+\} \d+$"#).unwrap();
        for kind in &KINDS {
            let mut text = String::new();
            kind.write_samples(&json!({"spec": 1, "status": {"conditions": [2]}}), &mut text);
            assert!(text.lines().all(|line| valid.is_match(line)), "{text}");
        }
    }
}
