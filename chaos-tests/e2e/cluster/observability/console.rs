//! Runs `console.py`. The browser and the OIDC provider are in the network namespace of node-1, which reaches only the cluster.

use std::path::Path;
use std::process::Command;

use crate::cluster::images::BUSYBOX;
use crate::cluster::local::{Cluster, text};
use crate::cluster::tools;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/chaos-tests/e2e/cluster/observability/console.py");
const ISSUER: &str = "https://10.200.0.101:8443";

/// Creates the key and certificate of the OIDC provider in `dir`, and returns the options with which servers use it.
pub fn server_options(dir: &Path) -> Vec<String> {
    let arguments = "req -x509 -newkey rsa:2048 -nodes -keyout issuer.key -out issuer.crt -subj /CN=issuer \
                     -addext subjectAltName=IP:10.200.0.101 -addext basicConstraints=critical,CA:FALSE";
    let output = Command::new(tools::openssl())
        .args(arguments.split(' '))
        .current_dir(dir)
        .output()
        .expect("openssl runs");
    assert!(output.status.success(), "{}", text(&output));
    let both = ["oidc", "console-oidc"]
        .map(|prefix| [format!("--{prefix}-issuer-url={ISSUER}"), format!("--{prefix}-client-id=console")]);
    let own = [
        format!("--oidc-ca-file={}", dir.join("issuer.crt").display()),
        "--oidc-username-prefix=oidc:".to_owned(),
    ];
    [both.concat(), own.into()].concat()
}

/// Screenshots are saved in the directory `$TRIREME_SCREENSHOTS`, if it is set.
pub fn everyday_tasks(cluster: &Cluster, dir: &Path) {
    let mut command = cluster.command(&["node", "shell", "node-1", "--", "/usr/bin/python3", "-B", SCRIPT]);
    command.arg(tools::chromium()).arg(tools::kubectl()).arg(cluster.kubeconfig()).arg(dir).arg(BUSYBOX);
    let output = command.output().expect("python runs");
    assert!(output.status.success(), "{}", text(&output));
    print!("{}", text(&output));
}
