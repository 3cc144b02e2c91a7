//! The history and a kept volume that release 0.3 wrote on 2026-12-31 can be restored.
//!
//! The test does not depend on the date. Entries expire by the time of the store, which stands still while no server runs.
//! The node gets a retention that includes the age of its data, and the cluster gets new CAs.

use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use test_support::wait;

use super::lab::{Lab, assert_contains};
use crate::cluster::support::local::{Cluster, cluster_program};

/// Data directory of the server. It has the changed ConfigMap `keep/shop`, and the deleted namespace `gone`.
const ARCHIVE: &str = "cluster/control-plane/apiserver/tests/releases/0.3.tar.gz";
/// The volume of that namespace, and the time of its deletion.
const VOLUME: &str = "pvc-638cf24a-2e95-401b-b6f3-84d41d69ef75";
const DELETED_MS: u64 = 1_798_740_633_125;

fn unpack(cluster: &Cluster) {
    let server = cluster.host_dir("server-1");
    std::fs::create_dir_all(server.join("pki")).expect("a directory");
    let parts = ["member.json", "store", "pki/encryption-keys.json"];
    let archive = test_support::root().join(ARCHIVE);
    test_support::run(Command::new("tar").arg("-xzf").arg(archive).args(parts).current_dir(&server));
    pki::Pki::create(&server.join("pki")).expect("new CAs");
    // The node had this directory, and no other record of the volume.
    let kept = cluster.host_dir("node-1").join(format!("local-volumes/.kept/kept-{DELETED_MS}-{VOLUME}"));
    std::fs::create_dir_all(&kept).expect("a directory");
    std::fs::write(kept.join("file"), "kept\n").expect("a file");
}

pub fn run() {
    let age = (UNIX_EPOCH + Duration::from_millis(DELETED_MS)).elapsed().unwrap_or_default();
    let retention = format!("--agent-arg=--volume-retention={}h", age.as_secs() / 3600 + 24);
    let lab =
        Lab::new(Cluster::up_after(cluster_program(), &["--servers=1", "--nodes=1", &retention], unpack));
    // The stored Node is Ready before its agent has connected.
    wait::until("the node reports the kept volume", || {
        let data = lab.admin.get(&format!("/trireme/v1/persistentvolumes/{VOLUME}/data?node=node-1"));
        wait::check(data, |data| data["state"] == "kept")
    });

    assert_contains(&lab.admin.succeeds("history"), &["namespaces/gone"]);
    let shown = lab.admin.succeeds("undo namespace/gone --yes");
    assert_contains(&shown, &["by kubernetes-admin at 2026-12-31T18:10:32Z", "secrets/pw"]);
    lab.cluster.k_until("-n gone exec deploy/app -- cat /data/file", |content| content == "kept\n");
    let directories = lab.volume_directories().into_iter().filter(|dir| dir.join("file").exists());
    assert_eq!(
        Vec::from_iter(directories),
        [lab.cluster.host_dir("node-1").join("local-volumes").join(VOLUME)]
    );

    let history = lab.history("keep/configmaps/shop");
    let change = history.iter().find(|entry| entry["after"]["data"]["colour"] == "red").expect("the change");
    lab.admin.succeeds(&format!("undo cm/shop -n keep --revision {} --yes", change["revision"]));
    assert_eq!(lab.cluster.field("-n keep configmap/shop", ".data.colour"), "green");
}
