//! Images: imported from an archive, pulled from a registry by tag and by digest, pulled with credentials, and a
//! missing image.

use std::path::Path;

pub use test_support::oci::Registry;

use crate::cluster::support::local::{Cluster, PRIVATE_REGISTRY_PORT, REGISTRY_PORT, text};
use crate::cluster::support::oci;

/// htpasswd file with the user `captain` and the password `oar`.
pub const PASSWORDS: &str = "captain:$2b$04$XJKFep1R9sjwos0FmZG0N.cfiHKUDERHOOdYYnyonb7mNaAKQHj86\n";

/// Name of the imported image.
pub const BUSYBOX: &str = "docker.io/library/busybox:e2e";

pub fn import_and_pull(cluster: &Cluster) {
    let image = oci::busybox();
    let listed = text(&cluster.trireme(&["image", "list"]));
    assert_eq!(listed.matches(BUSYBOX).count(), 2, "on both nodes:\n{listed}");
    assert!(listed.contains("trireme/hello") && listed.contains("trireme/pause"), "{listed}");
    let folder = tempfile::tempdir().expect("a folder");
    let _registry = Registry::start(folder.path(), REGISTRY_PORT, "");
    let host = format!("127.0.0.1:{REGISTRY_PORT}");
    image.push(&host, "e2e/busybox", "v1");
    cluster.k("create namespace images");
    let by_tag = format!("{host}/e2e/busybox:v1");
    let by_digest = format!("{host}/e2e/busybox@{}", image.digest());
    run_to_end(cluster, "by-tag", &by_tag);
    run_to_end(cluster, "by-digest", &by_digest);
    run_to_end(cluster, "imported", BUSYBOX);
    missing(cluster, &format!("{host}/e2e/nothing:v1"));
    pull_with_credentials(cluster, folder.path());
    cluster.k("delete namespace images --wait=true --timeout=120s");
    let refused = text(&cluster.trireme(&["image", "import", "/etc/hostname"]));
    assert!(refused.contains("archive"), "{refused}");
}

/// Imports an image into every node as [`BUSYBOX`].
pub fn import(cluster: &Cluster, image: &oci::Image) {
    let folder = tempfile::tempdir().expect("a folder");
    let archive = folder.path().join("busybox.tar");
    image.write_archive(&archive, BUSYBOX);
    let output = cluster.trireme(&["image", "import", &archive.display().to_string()]);
    assert!(output.status.success(), "{}", text(&output));
}

fn run_to_end(cluster: &Cluster, name: &str, image: &str) {
    cluster.apply(&format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}, namespace: images}}\nspec:\n  restartPolicy: Never\n  containers:\n  - {{name: main, image: '{image}', command: [sh, -c, 'echo it runs; exit 0']}}\n"
    ));
    cluster.k_until(&format!("-n images get pod {name}"), |shown| shown.contains("Completed"));
    assert_eq!(cluster.k(&format!("-n images logs {name}")).trim(), "it runs");
}

/// A private registry: pulls fail without credentials, and succeed with an `imagePullSecrets` entry of the pod or of
/// its ServiceAccount.
fn pull_with_credentials(cluster: &Cluster, folder: &Path) {
    let passwords = folder.join("htpasswd");
    std::fs::write(&passwords, PASSWORDS).expect("a file");
    let wanted = format!("auth: {{htpasswd: {{realm: e2e, path: {}}}}}\n", passwords.display());
    let _registry = Registry::start(folder, PRIVATE_REGISTRY_PORT, &wanted);
    let host = format!("127.0.0.1:{PRIVATE_REGISTRY_PORT}");
    let image = format!("{host}/e2e/busybox:v1");
    let pod = |name: &str, more: &str| {
        format!(
            "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}, namespace: images}}\nspec:\n  restartPolicy: Never\n{more}  containers:\n  - {{name: main, image: '{image}', imagePullPolicy: Always, command: [echo, it runs]}}\n"
        )
    };
    cluster.apply(&pod("refused", ""));
    until_failed_event(cluster, "refused", "authorization failed");
    cluster.k(&format!(
        "-n images create secret docker-registry e2e --docker-server={host} --docker-username=captain --docker-password=oar"
    ));
    cluster.apply(&pod("by-secret", "  imagePullSecrets: [{name: e2e}]\n"));
    cluster.k("-n images create serviceaccount puller");
    cluster
        .k(r#"-n images patch serviceaccount puller --type=merge -p {"imagePullSecrets":[{"name":"e2e"}]}"#);
    cluster.apply(&pod("by-account", "  serviceAccountName: puller\n"));
    for name in ["by-secret", "by-account"] {
        cluster.k_until(&format!("-n images get pod {name}"), |shown| shown.contains("Completed"));
    }
}

fn missing(cluster: &Cluster, image: &str) {
    cluster.apply(&format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: missing, namespace: images}}\nspec:\n  containers:\n  - {{name: main, image: '{image}'}}\n"
    ));
    cluster.k_until("-n images get pod missing", |shown| {
        shown.contains("ErrImagePull") || shown.contains("ImagePullBackOff")
    });
    until_failed_event(cluster, "missing", image);
}

/// Waits for a pod's event `Failed` with this text. A failed pull has two such events, written in any order.
fn until_failed_event(cluster: &Cluster, pod: &str, text: &str) {
    cluster.k_until(&format!("-n images describe pod {pod}"), |shown| {
        shown.lines().any(|line| line.contains("Warning  Failed") && line.contains(text))
    });
}
