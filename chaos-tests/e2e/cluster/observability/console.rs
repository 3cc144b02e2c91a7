//! Runs `console.py` and `console_operations.py`. The browser and the OIDC provider are in the network namespace of a host
//! of the cluster, which reaches only the cluster.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use crate::cluster::images::BUSYBOX;
use crate::cluster::support::local::{Cluster, text};
use crate::cluster::support::tools;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/chaos-tests/e2e/cluster/observability/console.py");
const OPERATIONS: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/chaos-tests/e2e/cluster/observability/console_operations.py");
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
        "--console-cluster-name=staging".to_owned(),
    ];
    [both.concat(), own.into()].concat()
}

/// Screenshots are saved in the directory `$TRIREME_SCREENSHOTS`, if it is set.
pub fn everyday_tasks(cluster: &Cluster, dir: &Path) {
    let mut command = cluster.command(&["local", "shell", "node-1", "--", "/usr/bin/python3", "-B", SCRIPT]);
    command.arg(tools::chromium()).arg(tools::kubectl()).arg(cluster.kubeconfig()).arg(dir).arg(BUSYBOX);
    command.env("TRIREME_PROGRAM", env!("CARGO_BIN_EXE_trireme"));
    let output = command.output().expect("python runs");
    assert!(output.status.success(), "{}", text(&output));
    print!("{}", text(&output));
}

/// The browser runs beside server-1: on a node, the interfaces of new pods would make it abort its requests.
pub fn operations(cluster: &Cluster, dir: &Path) {
    let mut command =
        cluster.command(&["local", "shell", "server-1", "--", "/usr/bin/python3", "-B", OPERATIONS]);
    command.arg(tools::chromium()).arg(tools::kubectl()).arg(cluster.kubeconfig()).arg(dir);
    let mut script = command.stdout(Stdio::piped()).spawn().expect("python runs");
    for line in BufReader::new(script.stdout.take().expect("a pipe")).lines() {
        match line.expect("a line").as_str() {
            "kill server-2" => cluster.kill("server-2"),
            "start server-2" => {
                let output = cluster.run_up();
                assert!(output.status.success(), "{}", text(&output));
            }
            task => println!("{task}"),
        }
    }
    assert!(script.wait().expect("python ends").success(), "the script has failed: its error is above");
}
