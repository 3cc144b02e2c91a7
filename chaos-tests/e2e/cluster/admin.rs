//! `trireme admin`: members, snapshots, a lost data directory, a lost quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::process::{Output, Stdio};

use crate::cluster::support::local::{Cluster, program, text};

pub fn admin(cluster: &Cluster, arguments: &[&str]) -> Output {
    let mut command = program();
    command.arg("admin").args(arguments).env("KUBECONFIG", cluster.kubeconfig()).stdin(Stdio::null());
    command.output().expect("the program runs")
}

pub fn succeeded(output: &Output) -> String {
    assert!(output.status.success(), "{}", text(output));
    text(output)
}

/// Address and member id of all voters.
fn voters(cluster: &Cluster) -> BTreeMap<String, u64> {
    let list = admin(cluster, &["member", "list", "-o", "json"]);
    succeeded(&list);
    let list: serde_json::Value = serde_json::from_slice(&list.stdout).expect("JSON");
    let members = list["members"].as_array().expect("members").iter();
    let voting = members.filter(|member| member["voter"] == true);
    let pair = |member: &serde_json::Value| {
        (member["addr"].as_str().expect("an address").to_owned(), member["id"].as_u64().expect("a number"))
    };
    voting.map(pair).collect()
}

pub fn data_path(cluster: &Cluster, name: &str) -> String {
    let dir = cluster.kubeconfig();
    dir.parent().expect("a directory").join(name).display().to_string()
}

pub fn members_and_snapshots(cluster: &Cluster) {
    let next = if cluster.leader() == "server-2" { "10.200.0.13" } else { "10.200.0.12" };
    let table = succeeded(&admin(cluster, &["member", "transfer-leadership", next]));
    assert!(table.contains("leader") && table.matches("voter").count() == 2, "{table}");
    let refused = admin(cluster, &["member", "delete", "10.200.0.99"]);
    assert!(!refused.status.success() && text(&refused).contains("10.200.0.11:2380"), "{}", text(&refused));
    let folder = tempfile::tempdir().expect("a folder");
    let [file, into] = ["saved.snap", "restored"].map(|name| folder.path().join(name).display().to_string());
    succeeded(&admin(cluster, &["snapshot", "save", &file]));
    assert!(succeeded(&admin(cluster, &["snapshot", "verify", &file])).contains("is valid"));
    let refused = admin(cluster, &["snapshot", "restore", &file, "--data-dir", &into]);
    assert!(!refused.status.success() && text(&refused).contains("--pki"), "{}", text(&refused));
    let keys = data_path(cluster, "server-1/pki");
    succeeded(&admin(cluster, &["snapshot", "restore", &file, "--data-dir", &into, "--pki", &keys]));
    let saved = [(); 4].map(|()| succeeded(&admin(cluster, &["snapshot", "save"])));
    let names =
        saved.iter().filter_map(|text| text.split_whitespace().find(|word| word.starts_with("trireme-")));
    assert_eq!(names.collect::<BTreeSet<_>>().len(), saved.len(), "each backup has its own file: {saved:?}");
}

pub fn lost_data_dir(cluster: &Cluster) {
    let before = voters(cluster);
    cluster.k("create configmap rejoined --from-literal=a=1");
    cluster.kill("server-2");
    std::fs::remove_dir_all(data_path(cluster, "server-2")).expect("removed");
    succeeded(&cluster.run_up());
    let after = voters(cluster);
    assert!(before.keys().eq(after.keys()), "the voters' addresses must not change: {before:?} {after:?}");
    for (address, id) in &after {
        assert_eq!(before[address] == *id, !address.starts_with("10.200.0.12:"), "{before:?} {after:?}");
    }
    assert_eq!(cluster.field("configmap/rejoined", ".data.a"), "1");
}

pub fn lost_quorum(cluster: &Cluster) {
    // The leader has every acknowledged write.
    succeeded(&admin(cluster, &["member", "transfer-leadership", "10.200.0.12"]));
    cluster.k("create configmap kept --from-literal=a=1");
    for server in ["server-1", "server-2", "server-3"] {
        cluster.kill(server);
    }
    for server in ["server-1", "server-3"] {
        std::fs::remove_dir_all(data_path(cluster, server)).expect("removed");
    }
    let left = data_path(cluster, "server-2");
    let asked = admin(cluster, &["recover", "--data-dir", &left]);
    assert!(!asked.status.success(), "{}", text(&asked));
    assert!(
        text(&asked).contains("WRITES MAY BE LOST") && text(&asked).contains("no terminal"),
        "{}",
        text(&asked)
    );
    succeeded(&admin(cluster, &["recover", "--data-dir", &left, "--yes"]));
    succeeded(&cluster.run_up());
    assert_eq!(voters(cluster).len(), 3);
    assert_eq!(cluster.field("configmap/kept", ".data.a"), "1");
    cluster.k("-n hello scale deploy/hello --replicas=2");
    cluster.k("-n hello rollout status deploy/hello --timeout=120s");
}
