//! Cluster administration: API priority and fairness, API aggregation, encryption keys, certificates.

use serde_json::{Value, json};

use crate::cluster::admin::{admin, succeeded};
use crate::cluster::support::local::{Cluster, text};

pub fn all(cluster: &Cluster) {
    priority_and_fairness(cluster);
    unavailable_api_service(cluster);
    encryption(cluster);
    signing_key(cluster);
    certificates(cluster);
}

/// Response headers contain the uids of the request's FlowSchema and PriorityLevelConfiguration.
fn priority_and_fairness(cluster: &Cluster) {
    let response = text(&cluster.try_k("get namespaces -v=8"));
    let uid_of = |kind: &str, name: &str| cluster.field(&format!("{kind} {name}"), ".metadata.uid");
    for (header, uid) in [
        ("X-Kubernetes-Pf-Flowschema-Uid", uid_of("flowschema", "exempt")),
        ("X-Kubernetes-Pf-Prioritylevel-Uid", uid_of("prioritylevelconfiguration", "exempt")),
    ] {
        assert!(response.contains(header) && response.contains(&uid), "no {header}: {uid} in\n{response}");
    }
    let levels = cluster.k("get --raw /debug/api_priority_and_fairness/dump_priority_levels");
    assert!(levels.contains("workload-low") && levels.contains("catch-all"), "{levels}");
}

/// An APIService without a backend is reported as unavailable, with the reason. Other APIs are not affected.
fn unavailable_api_service(cluster: &Cluster) {
    let local = cluster.k("get apiservice v1.apps");
    assert!(local.contains("Local") && local.contains("True"), "{local}");
    cluster.k_create(
        "",
        &json!({
            "apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService", "metadata": {"name": "v1.tides.example.com"},
            "spec": {
                "group": "tides.example.com", "version": "v1", "groupPriorityMinimum": 1000, "versionPriority": 10,
                "insecureSkipTLSVerify": true, "service": {"namespace": "default", "name": "tides"},
            },
        }),
    );
    cluster.k_until("get apiservice v1.tides.example.com", |shown| shown.contains("False (ServiceNotFound)"));
    let refused = cluster.k_fails("get --raw /apis/tides.example.com/v1/tides");
    assert!(refused.contains("unavailable") || refused.contains("unable to handle"), "{refused}");
    cluster.k("get deployments -A");
    cluster.k("delete apiservice v1.tides.example.com");
}

fn json_of(output: &std::process::Output) -> Value {
    succeeded(output);
    serde_json::from_slice(&output.stdout).expect("JSON")
}

fn encryption(cluster: &Cluster) {
    let status = json_of(&admin(cluster, &["encryption", "status", "-o", "json"]));
    assert_eq!((&status["inTheClear"], &status["withoutKey"]), (&json!(0), &json!(0)), "{status}");
    let before = status["keys"].as_array().map_or(0, Vec::len);
    succeeded(&admin(cluster, &["encryption", "rotate"]));
    let rotated = json_of(&admin(cluster, &["encryption", "status", "-o", "json"]));
    assert_eq!(rotated["keys"].as_array().map_or(0, Vec::len), before + 1, "{rotated}");
}

/// After the removal of a signing key, running pods have tokens of the new one.
fn signing_key(cluster: &Cluster) {
    let pod = crate::cluster::workloads::hello::first_pod(cluster);
    let read = format!("-n hello exec {pod} -- cat /var/run/secrets/kubernetes.io/serviceaccount/token");
    let is_accepted = |token: &str| {
        let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token.trim()}});
        cluster.k_create("", &review)["status"]["authenticated"] == true
    };
    let old = cluster.k(&read);
    succeeded(&admin(cluster, &["certs", "rotate", "--service-account-key", "--wait=false"]));
    succeeded(&admin(cluster, &["certs", "rotate", "--finish"]));
    cluster.k_until(&read, |token| !is_accepted(&old) && is_accepted(token));
}

/// Rotates all CAs and keys while the cluster runs. Existing credentials stay valid.
fn certificates(cluster: &Cluster) {
    let usages = |status: &Value| -> Vec<String> {
        let all = status["certificates"].as_array().expect("certificates").iter();
        all.map(|c| c["usage"].as_str().unwrap_or_default().to_owned()).collect()
    };
    let status = || json_of(&admin(cluster, &["certs", "status", "-o", "json"]));
    let before = usages(&status());
    for usage in ["cluster CA", "peer CA", "front proxy CA", "API server"] {
        assert!(before.iter().any(|known| known == usage), "no {usage} in {before:?}");
    }
    let rotated = admin(cluster, &["certs", "rotate", "--all", "--distribute", "0s", "--grace", "30d"]);
    assert!(succeeded(&rotated).contains("remain valid for"), "{}", text(&rotated));
    let after = status();
    assert_eq!(after["rotation"]["phase"], "Overlapping", "{after}");
    for usage in ["cluster CA, trusted", "peer CA, trusted", "front proxy CA, trusted"] {
        assert!(usages(&after).iter().any(|known| known == usage), "no {usage} in {after}");
    }
    // The kubeconfig still contains the old CA.
    cluster.k("-n hello rollout restart deploy/hello");
    cluster.k("-n hello rollout status deploy/hello --timeout=120s");
}
