//! Invalid arguments and manifests: errors name the cause, and nothing hangs.

use std::net::TcpListener;

use crate::cluster::support::local::{Cluster, program, text};

pub fn invalid_arguments(cluster: &Cluster) {
    let refused = |arguments: &[&str]| {
        let output = program().args(arguments).output().expect("the program runs");
        assert!(!output.status.success(), "{arguments:?} succeeded: {}", text(&output));
        text(&output)
    };
    assert!(refused(&["local", "up", "--severs", "3"]).contains("--servers"));
    assert!(refused(&["local", "up", "--servers", "0"]).contains("1..=9"));
    assert!(refused(&["local", "shell", "node-9", "--data-dir", "/nonexistent"]).contains("/nonexistent"));
    assert!(refused(&["agent", "--name", "x"]).contains("--join"));
    let remote = ["server", "--name", "x", "--advertise-address", "127.0.0.1", "--backup-target", "s3://b"];
    assert!(refused(&remote).contains("--backup-public-key"));
    assert!(text(&cluster.trireme(&["local", "shell", "node-9"])).contains("node-1"));
    assert!(text(&cluster.trireme(&["up", "--servers=1"])).contains("cannot remove any"));
    assert!(refused(&["local", "chaos", "--fault=kill"]).contains("must be one of kill-server"));
    assert!(refused(&["local", "chaos", "-f", "/nonexistent.yaml"]).contains("/nonexistent.yaml"));
    assert!(refused(&["admin", "drill", "--probe=ftp://a"]).contains("http or https"));
    port_in_use(&refused);
    unreachable_server(&refused);
    damaged_data_dir(&refused);
    missing_cgroups();
}

/// Only a new node is refused. The others get as far as the next error, a file in place of the runtime's directory.
fn missing_cgroups() {
    for (has_run, is_allowed) in [(false, false), (false, true), (true, false)] {
        let dir = tempfile::tempdir().expect("a directory");
        if has_run {
            std::fs::create_dir(dir.path().join("pods")).expect("a directory");
        }
        std::fs::write(dir.path().join("runtime"), "").expect("a file");
        let script = r#"while umount -l /sys/fs/cgroup 2>/dev/null; do :; done; exec "$0" agent "$@""#;
        let mut agent = std::process::Command::new("unshare");
        agent.args(["--mount", "--propagation=private", "sh", "-c", script]).arg(program().get_program());
        agent.args(["--name=x", "--node-ip=192.0.2.7", "--join=https://127.0.0.1:1"]);
        agent.arg(format!("--allow-missing-cgroups={is_allowed}")).arg("--data-dir").arg(dir.path());
        let output = text(&agent.output().expect("the program runs"));
        assert!(output.contains("cgroup_enable=memory"), "{output}");
        assert_eq!(output.contains("/runtime"), has_run || is_allowed, "{output}");
    }
}

fn port_in_use(refused: &dyn Fn(&[&str]) -> String) {
    let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = taken.local_addr().expect("an address").port().to_string();
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().display().to_string();
    let error = refused(&["local", "up", "--data-dir", &path, "--port", &port]);
    assert!(error.contains(&port) && error.contains("--port"), "{error}");
    let down =
        program().args(["local", "down", "--data-dir", &path, "--purge"]).output().expect("the program runs");
    assert!(down.status.success(), "{}", text(&down));
}

fn unreachable_server(refused: &dyn Fn(&[&str]) -> String) {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().display().to_string();
    let token = format!("T1{}::abcdef.0123456789abcdef", "0".repeat(64));
    let common = [
        "server",
        "--name",
        "x",
        "--advertise-address",
        "127.0.0.1",
        "--listen",
        "127.0.0.1:0",
        "--data-dir",
        &path,
    ];
    let error = refused(&[&common[..], &["--join", "https://127.0.0.1:9", "--token", &token]].concat());
    assert!(error.contains("127.0.0.1:9"), "{error}");
    let error = refused(&[&common[..], &["--join", "https://127.0.0.1:9", "--token", "nonsense"]].concat());
    assert!(error.contains("token"), "{error}");
}

fn damaged_data_dir(refused: &dyn Fn(&[&str]) -> String) {
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::write(dir.path().join("member.json"), "{").expect("a file");
    let path = dir.path().display().to_string();
    let error = refused(&["server", "--name", "x", "--advertise-address", "127.0.0.1", "--data-dir", &path]);
    assert!(error.contains("member.json") && error.contains("damaged"), "{error}");
}

pub fn invalid_manifests(cluster: &Cluster) {
    let refused = |manifest: &str| {
        let output = cluster.try_k_with_input("apply -f -", manifest);
        assert!(!output.status.success(), "accepted:\n{manifest}");
        text(&output)
    };
    let unknown = refused("apiVersion: v1\nkind: ConfigMap\nmetadata: {name: x}\ndatta: {a: b}\n");
    assert!(unknown.contains("datta"), "{unknown}");
    let deployment = |replicas: &str, label: &str| {
        format!(
            "apiVersion: apps/v1\nkind: Deployment\nmetadata: {{name: x}}\nspec:\n  replicas: {replicas}\n  selector: {{matchLabels: {{app: x}}}}\n  template:\n    metadata: {{labels: {{app: {label}}}}}\n    spec: {{containers: [{{name: c, image: i}}]}}\n"
        )
    };
    let negative = refused(&deployment("-1", "x"));
    assert!(
        negative.contains("spec.replicas") && negative.contains("must be greater than or equal to 0"),
        "{negative}"
    );
    let mismatch = refused(&deployment("1", "other"));
    assert!(
        mismatch.contains("spec.template.metadata.labels") && mismatch.contains("does not match"),
        "{mismatch}"
    );
    let kind = refused("apiVersion: apps/v1\nkind: Nothing\nmetadata: {name: x}\n");
    assert!(kind.contains("no matches for kind \"Nothing\""), "{kind}");
    let name = refused("apiVersion: v1\nkind: ConfigMap\nmetadata: {name: Not_a_name}\n");
    assert!(name.contains("metadata.name") && name.contains("RFC 1123"), "{name}");
}
