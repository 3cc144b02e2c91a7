//! Images of the user: loaded from an engine, and pushed to the cluster's registry.

use std::process::Command;

use crate::cluster::support::local::{Cluster, text};
use crate::cluster::support::oci;

pub fn load_and_push() {
    let cluster = Cluster::up_with(&["--servers=1", "--nodes=1"]);
    cluster.k_until("get serviceaccounts", |shown| shown.contains("default"));
    load(&cluster, "first");
    assert_eq!(output_of(&cluster, "node-1", "myapp"), "first");
    cluster.kill("node-1");
    assert!(load(&cluster, "second").contains("node-1: stopped"));
    succeed(&cluster, &["up", "--nodes=2", "--registry"]);
    assert_eq!(output_of(&cluster, "node-1", "myapp:latest"), "second");
    assert_eq!(output_of(&cluster, "node-2", "localhost/myapp"), "second");

    let map = cluster.k("-n kube-public get configmap local-registry-hosting -o yaml");
    let host = map.split('"').find(|part| part.starts_with("localhost:")).expect("an address");
    oci::with_command(&["echo", "pushed"]).push(&host.replace("localhost", "127.0.0.1"), "team/app", "v1");
    assert_eq!(output_of(&cluster, "node-2", &format!("{host}/team/app:v1")), "pushed");

    succeed(&cluster, &["image", "delete", "--force", "localhost/myapp"]);
    let index =
        std::fs::read_to_string(cluster.host_dir("loaded-images").join("index.json")).expect("the index");
    assert!(index.contains("library/myapp") && !index.contains("localhost/myapp:latest"), "{index}");
    assert!(cluster.scratch("cache/pulled-blobs").read_dir().expect("the cache").next().is_some());
    cluster.down_leaves_no_trace();
}

fn succeed(cluster: &Cluster, arguments: &[&str]) {
    let output = cluster.trireme(arguments);
    assert!(output.status.success(), "{}", text(&output));
}

/// Loads `myapp`, which prints a word, from a script that acts as Podman. Another acts as a Docker client without an engine.
fn load(cluster: &Cluster, word: &str) -> String {
    let archive = cluster.scratch("myapp.tar");
    oci::with_command(&["echo", word]).write_archive(&archive, "localhost/myapp:latest");
    let podman = r#"if [ "$1" = save ]; then cat "${0%/*}/myapp.tar"; else echo '[{"Id": "1234"}]'; fi"#;
    for (name, script) in [("podman", podman), ("docker", "echo no engine >&2; exit 1")] {
        let source = cluster.scratch("script");
        std::fs::write(&source, format!("#!/bin/sh\n{script}\n")).expect("a script");
        // A file that this process has written may still be open in a child, and cannot be executed then.
        let installed = Command::new("install").arg(source).arg(cluster.scratch(name)).status();
        assert!(installed.expect("install runs").success());
    }
    let mut command = cluster.command(&["image", "load", "myapp"]);
    command.env("PATH", format!("{}:/usr/bin:/bin", cluster.scratch("").display())).env_remove("SUDO_UID");
    let output = command.output().expect("the program runs");
    assert!(output.status.success(), "{}", text(&output));
    text(&output)
}

/// Runs an image with the pull policy Always, and returns its output.
fn output_of(cluster: &Cluster, node: &str, image: &str) -> String {
    let name = image.replace([':', '/'], "-");
    cluster.apply(&format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec:\n  nodeName: {node}\n  restartPolicy: Never\n  containers:\n  - {{name: main, image: '{image}', imagePullPolicy: Always}}\n"
    ));
    cluster.k_until(&format!("get pod {name}"), |shown| shown.contains("Completed"));
    cluster.k(&format!("logs {name}")).trim().to_owned()
}
