//! Guards against deletions by mistake: delete protection, and the kept data of local volumes.

use serde_json::{Value, json};

use crate::cluster::images::BUSYBOX;
use crate::cluster::support::examples;
use crate::cluster::support::local::Cluster;

const RESTORE_DATA: &str = "trireme.io/restore-data";

/// Runs the example of the page, and the command in its message.
pub fn refuses_deletions(cluster: &Cluster) {
    let [objects, session] =
        ["yaml", "console"].map(|language| examples::block("workloads/undo", language, 0));
    cluster.apply(&objects);
    let (command, message) = session.split_once('\n').expect("a command and its output");
    let delete = command.strip_prefix("$ kubectl ").expect("a command");
    assert_eq!(cluster.k_fails(delete).trim(), message.trim());
    assert_eq!(cluster.field("namespace/accounts", ".status.phase"), "Active");
    let refusal = cluster.k_fails("-n accounts delete pvc ledger");
    let (_, lift) = refusal.trim().split_once("run: kubectl ").expect("the message has a command");
    assert!(message.contains(lift), "{refusal}");
    cluster.k(lift);
    cluster.k(&format!("{delete} --wait=false"));
}

/// Deletes two claims, one of which has its data erased, and creates their volumes again.
pub fn data_comes_back(cluster: &Cluster) {
    cluster.k("create namespace kept");
    let mut erased = claim("erased", None);
    erased["metadata"]["annotations"] = json!({"trireme.io/keep-data": "false"});
    cluster.k_create("-n kept", &erased);
    cluster.k_create("-n kept", &claim("rows", None));
    cluster.k_create("-n kept", &pod("writer", "echo 42 | tee /rows/file /erased/file", &["rows", "erased"]));
    cluster.k_until("-n kept get pod writer -o jsonpath={.status.phase}", |phase| phase == "Succeeded");
    let [rows, erased] = ["rows", "erased"].map(|claim| {
        let name = cluster.field(&format!("-n kept pvc/{claim}"), ".spec.volumeName");
        serde_json::from_str::<Value>(&cluster.k(&format!("get pv {name} -o json"))).expect("JSON")
    });
    cluster.k("-n kept delete pod/writer pvc/rows pvc/erased --wait=false");
    cluster.k_until("get pv -o name", |left| !left.contains(name(&rows)) && !left.contains(name(&erased)));
    assert!(!directory(&rows).exists());
    let node = rows["metadata"]["annotations"]["trireme.io/node"].as_str().expect("a node");
    cluster.k_until(&format!("get --raw /api/v1/nodes/{node}/proxy/metrics"), |metrics| {
        metrics
            .lines()
            .any(|line| line.strip_prefix("trireme_kept_volumes ").is_some_and(|count| count != "0"))
    });

    assert_eq!(request_data(cluster, &rows), "restored");
    assert_eq!(request_data(cluster, &erased), "the node has not kept the data");
    // The volume is reserved: a claim of the same name in another namespace does not get it.
    cluster.k_create("-n box", &claim("rows", Some(name(&rows))));
    cluster.k_until("-n box get events --field-selector involvedObject.name=rows", |events| {
        events.contains("already bound to a different claim")
    });
    cluster.k("-n box delete pvc rows --wait=false");
    for (claim_name, volume) in [("rows", &rows), ("erased", &erased)] {
        cluster.k_create("-n kept", &claim(claim_name, Some(name(volume))));
        cluster.k_create("-n kept", &pod(claim_name, &format!("cat /{claim_name}/file"), &[claim_name]));
    }
    cluster.k_until("-n kept logs rows", |content| content == "42\n");
    cluster.k_until("-n kept get events --field-selector involvedObject.name=erased", |events| {
        events.contains("was not restored: the node has not kept the data")
    });
    assert!(!directory(&erased).exists(), "no empty directory replaces the data");

    // A restored volume is deleted like any other.
    cluster.k("delete namespace kept --wait=false");
    cluster.k_until("get pv -o name", |left| !left.contains(name(&rows)) && !left.contains(name(&erased)));
    assert!(!directory(&rows).exists());
}

/// Creates a deleted volume again, and returns the answer to its request for the data.
fn request_data(cluster: &Cluster, deleted: &Value) -> String {
    let mut annotations = deleted["metadata"]["annotations"].clone();
    let mut spec = deleted["spec"].clone();
    annotations[RESTORE_DATA] = "requested".into();
    spec["claimRef"] = json!({"namespace": spec["claimRef"]["namespace"], "name": spec["claimRef"]["name"]});
    let metadata = json!({"name": name(deleted), "annotations": annotations});
    cluster.k_create(
        "",
        &json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": spec}),
    );
    let field = RESTORE_DATA.replace('.', r"\.");
    let get = format!("get pv {} -o jsonpath={{.metadata.annotations.{field}}}", name(deleted));
    cluster.k_until(&get, |answer| answer != "requested")
}

fn name(volume: &Value) -> &str {
    volume["metadata"]["name"].as_str().expect("a name")
}

fn directory(volume: &Value) -> &std::path::Path {
    volume["spec"]["local"]["path"].as_str().expect("a path").as_ref()
}

fn claim(name: &str, volume: Option<&str>) -> Value {
    let mut spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    spec["volumeName"] = volume.unwrap_or_default().into();
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": spec})
}

/// Returns a pod that runs a script once, with each claim at `/CLAIM`.
fn pod(name: &str, script: &str, claims: &[&str]) -> Value {
    let mounts: Vec<_> =
        claims.iter().map(|claim| json!({"name": claim, "mountPath": format!("/{claim}")})).collect();
    let volumes: Vec<_> = claims
        .iter()
        .map(|claim| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}}))
        .collect();
    let container =
        json!({"name": "main", "image": BUSYBOX, "command": ["sh", "-c", script], "volumeMounts": mounts});
    let spec = json!({"restartPolicy": "Never", "containers": [container], "volumes": volumes});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec})
}
