//! A node in a user namespace with one ID and without cgroups.

use std::process::Command;

use serde_json::{Value, json};

use crate::support::disk::waits;
use crate::support::{Node, debian, eventually, is_true, shell};

const INSIDE: &str = "TRIREME_TEST_WITHOUT_ROOT";

/// Runs a test of this program again, in the namespace.
fn run_in_user_namespace(test: &str) {
    debian::busybox();
    let script = r#"mount -t tmpfs tmpfs /sys/fs/cgroup && exec "$0" "$@""#;
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount", "sh", "-c", script]).env(INSIDE, "1");
    let output = test_support::run(command.arg(std::env::current_exe().unwrap()).arg(test));
    assert!(output.contains("1 passed"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_root_runs_pods_and_names_its_restrictions() {
    if std::env::var_os(INSIDE).is_none() {
        return run_in_user_namespace("a_node_without_root_runs_pods");
    }
    let node = Node::start_tuned("rootless", None, |cfg| {
        let runtime = runtime::RuntimeConfig {
            root: cfg.data_dir.with_file_name("trial"),
            shim_exe: env!("CARGO_BIN_EXE_agent-shim").into(),
            cgroup_parent: format!("trireme-test-{}-tried", std::process::id()),
            ..Default::default()
        };
        cfg.trials = Some(agent::TrialConfig { runtime, needs_limits: true, is_first_start: true });
    })
    .await;
    assert!(is_true(&node.api.get("/api/v1/nodes/n1").unwrap(), rules::trials::ROOTLESS));
    a_user_has_its_volumes(&node).await;
    let volume = |kind: &str, source: Value| json!({"volumes": [{"name": "v", kind: source}]});
    let portal = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let target = json!({"targetPortal": portal.local_addr().unwrap().to_string(), "iqn": "iqn.2001-04.com.example:a", "lun": 0});
    for (name, mut spec, feature) in [
        ("nfs", volume("nfs", json!({"server": "", "path": "/"})), "NFS volumes"),
        ("iscsi", volume("iscsi", target), "iSCSI volumes"),
        ("huge", volume("emptyDir", json!({"medium": "HugePages"})), "huge pages"),
        ("users", json!({"hostUsers": false}), "hostUsers: false"),
    ] {
        spec["containers"] = json!([shell("a", "true")]);
        if spec["volumes"].is_array() {
            spec["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
        }
        waits(&node, &node.bind(name, spec), &format!("{feature} cannot work on a node without root")).await;
    }
}

async fn a_user_has_its_volumes(node: &Node) {
    let secret =
        json!({"kind": "Secret", "apiVersion": "v1", "metadata": {"name": "s"}, "data": {"k": "b25l"}});
    node.api.put("/api/v1/namespaces/ns/secrets/s", secret);
    let mut main = shell("a", "sleep 1000");
    main["resources"] = json!({"limits": {"memory": "64Mi"}});
    main["volumeMounts"] =
        json!([{"name": "s", "mountPath": "/s"}, {"name": "e", "mountPath": "/e", "subPath": "d"}]);
    let spec = json!({"containers": [main], "securityContext": {"runAsUser": 1000, "fsGroup": 2000}, "volumes": [
        {"name": "s", "secret": {"secretName": "s", "defaultMode": 0o400}},
        {"name": "e", "emptyDir": {"medium": "Memory"}},
    ]});
    let pod = node.ready(&node.bind("p", spec)).await;
    assert_eq!(node.exec(&pod, "id -u > /e/f; cat /e/f /s/k").await, "1000\none");
    for reason in ["LimitsNotEnforced", "GroupsNotApplied"] {
        eventually(reason, || node.api.list("/api/v1/events").iter().any(|event| event["reason"] == reason))
            .await;
    }
}
