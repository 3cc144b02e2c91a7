//! Encryption at rest: the plaintext of a Secret is not in the data directories and logs of servers and agents, and
//! not in a snapshot. A cluster restored from the snapshot can read the Secret only with the keys.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pki::Pki;
use test_support::wait;

use crate::cluster::admin::{admin, data_path, succeeded};
use crate::cluster::images::BUSYBOX;
use crate::cluster::support::local::{Cluster, program, text};

/// Value that only a Secret contains.
const HIDDEN: &str = "hidden-7f3a91c2e5d84b60aa";
/// Value of a ConfigMap. The search must find it.
const OPEN: &str = "open-2b6e90d417cf83a5bb41";

const READER: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: reader}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: main
    image: IMAGE
    command: [sh, -c, 'grep -q hidden- /hidden/word && grep -q open- /open/word && sleep 3600']
    volumeMounts: [{name: hidden, mountPath: /hidden}, {name: open, mountPath: /open}]
    readinessProbe: {exec: {command: ['test', '-e', '/hidden/word']}}
  volumes:
  - {name: hidden, secret: {secretName: planted}}
  - {name: open, configMap: {name: planted}}
"#;

pub fn all(cluster: &Cluster) {
    cluster.k(&format!("create secret generic planted --from-literal=word={HIDDEN}"));
    cluster.k(&format!("create configmap planted --from-literal=word={OPEN}"));
    cluster.apply(&READER.replace("IMAGE", BUSYBOX));
    cluster.k("wait --for=condition=Ready pod/reader --timeout=120s");
    let folder = cluster.kubeconfig();
    let folder = folder.parent().expect("a folder");
    for server in ["server-1", "server-2", "server-3"] {
        assert!(
            !files_with(&folder.join(server), OPEN).is_empty(),
            "{server}: the search does not find the ConfigMap"
        );
    }
    // Data directories and logs of all servers and agents, and the state of `up`.
    let found = files_with(folder, HIDDEN);
    assert!(found.is_empty(), "plaintext of a Secret in {found:#?}");
    let folder = tempfile::tempdir().expect("a folder");
    let snapshot = folder.path().join("planted.snap").display().to_string();
    succeeded(&admin(cluster, &["snapshot", "save", &snapshot]));
    let unpacked = unpacked(Path::new(&snapshot));
    assert!(
        forms(OPEN).iter().any(|form| contains(&unpacked, form)),
        "the search does not find the ConfigMap in the snapshot"
    );
    assert!(
        !forms(HIDDEN).iter().any(|form| contains(&unpacked, form)),
        "plaintext of a Secret in the snapshot"
    );
    cluster.k("delete pod/reader secret/planted configmap/planted --wait=false");
    restore_with_and_without_keys(cluster, &snapshot);
}

/// The text itself, and its base64 encodings at all three alignments.
fn forms(text: &str) -> Vec<String> {
    let encoded = |skip: usize| {
        let whole = STANDARD.encode([&vec![b'x'; skip], text.as_bytes()].concat());
        whole[4..whole.len() - 4].to_owned()
    };
    std::iter::once(text.to_owned()).chain((0..3).map(encoded)).collect()
}

/// Files below a directory that contain the text. Skips other file systems mounted there.
fn files_with(folder: &Path, text: &str) -> Vec<String> {
    let mut command = Command::new("find");
    command.arg(folder).args(["-xdev", "-type", "f", "-exec", "grep", "-laF"]);
    for form in forms(text) {
        command.args(["-e", &form]);
    }
    // The exit code is not checked: files may disappear during the search.
    let output = command.args(["{}", "+"]).env("LC_ALL", "C").output().expect("find runs");
    String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect()
}

/// Decompresses all zstd frames of a snapshot.
fn unpacked(file: &Path) -> Vec<u8> {
    const FRAME: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
    let bytes = std::fs::read(file).expect("the snapshot");
    let mut all = Vec::new();
    for at in (0..bytes.len().saturating_sub(4)).filter(|at| bytes[*at..*at + 4] == FRAME) {
        let decoder = zstd::stream::read::Decoder::new(&bytes[at..]).expect("a decoder").single_frame();
        // Fails where the magic number occurs by chance.
        drop(std::io::copy(&mut { decoder }, &mut all));
    }
    all
}

fn contains(bytes: &[u8], text: &str) -> bool {
    let text = text.as_bytes();
    let is_at = |at: usize| bytes[at] == text[0] && bytes[at..].starts_with(text);
    (0..bytes.len()).any(is_at)
}

/// A single server on the host's loopback address, restored from a snapshot. Killed when dropped.
struct RestoredServer {
    process: Child,
    folder: tempfile::TempDir,
    url: String,
}

impl RestoredServer {
    /// Restores a snapshot with these key options and starts a server on it, with an audit log.
    fn start(snapshot: &str, keys: &[&str]) -> RestoredServer {
        let folder = tempfile::tempdir().expect("a folder");
        let data = folder.path().join("data").display().to_string();
        let arguments = ["admin", "snapshot", "restore", snapshot, "--data-dir", &data];
        succeeded(
            &program().args(arguments).args(keys).stdin(Stdio::null()).output().expect("the program runs"),
        );
        let policy = folder.path().join("policy.yaml");
        let rules = "apiVersion: audit.k8s.io/v1\nkind: Policy\nomitStages: [RequestReceived]\nrules: [{level: Metadata}]\n";
        std::fs::write(&policy, rules).expect("a file");
        let [port, peer] = [(); 2].map(|()| crate::cluster::support::local::free_port());
        let log = std::fs::File::create(folder.path().join("log")).expect("a file");
        let process = program()
            .args(["server", "--name=restored", "--advertise-address=127.0.0.1", "--data-dir", &data])
            .args([format!("--listen=127.0.0.1:{port}"), format!("--peer-listen=127.0.0.1:{peer}")])
            .arg("--member-record-dir")
            .arg(folder.path().join("members"))
            .arg("--audit-policy-file")
            .arg(policy)
            .arg("--audit-log-path")
            .arg(folder.path().join("audit.log"))
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("the same file"))
            .stderr(log)
            .spawn()
            .expect("the program runs");
        RestoredServer { process, folder, url: format!("https://127.0.0.1:{port}") }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Creates an administrator's kubeconfig with the server's own CA. A server without keys creates them at its start.
    fn kubeconfig(&self) -> String {
        wait::until("the server is ready", || self.file("data/admin.kubeconfig").exists());
        let pki = Pki::load(&self.file("data/pki")).expect("the server's keys");
        let path = self.file("admin.kubeconfig");
        std::fs::write(&path, pki.admin_kubeconfig(&self.url).expect("a kubeconfig")).expect("a file");
        path.display().to_string()
    }
}

impl Drop for RestoredServer {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", std::fs::read_to_string(self.file("log")).unwrap_or_default());
        }
        // It may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn restore_with_and_without_keys(cluster: &Cluster, snapshot: &str) {
    let begun = Instant::now();
    let keys = data_path(cluster, "server-1/pki");
    let with = RestoredServer::start(snapshot, &["--pki", &keys]);
    let without = RestoredServer::start(snapshot, &["--new-keys"]);

    // The old cluster's kubeconfig is valid for the cluster with the same keys.
    let secret = format!("--server {} get secret planted -o jsonpath={{.data.word}}", with.url);
    cluster.k_until(&secret, |shown| shown.contains(&STANDARD.encode(HIDDEN)));
    cluster.k(&format!(
        "--server {} patch secret planted -p {{\"stringData\":{{\"more\":\"{HIDDEN}\"}}}}",
        with.url
    ));
    let audited = std::fs::read_to_string(with.file("audit.log")).expect("the audit log");
    let event =
        audited.lines().find(|event| event.contains("\"verb\":\"patch\"") && event.contains("\"planted\""));
    let event = event.unwrap_or_else(|| panic!("the patch is not in the audit log:\n{audited}"));
    assert!(
        event.contains("\"username\":\"kubernetes-admin\"") && event.contains("ResponseComplete"),
        "{event}"
    );
    let found = files_with(with.folder.path(), HIDDEN);
    assert!(found.is_empty(), "plaintext of a Secret in {found:#?}");

    let config = without.kubeconfig();
    cluster.k_until(&format!("--kubeconfig {config} get configmap planted"), |_| true);
    let refused = cluster.k_fails(&format!("--kubeconfig {config} get secret planted"));
    assert!(refused.contains("is encrypted with the data key") && refused.contains("planted"), "{refused}");
    let status = program().args(["admin", "encryption", "status", "--kubeconfig", &config]).output();
    let status = text(&status.expect("the program runs"));
    assert!(status.contains("is not on this server"), "{status}");
    println!("    two clusters restored from a snapshot: {:.2} s", begun.elapsed().as_secs_f64());
}
