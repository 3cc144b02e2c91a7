//! Restores after the same tenant or another one has used the name again.

use serde_json::json;

use super::lab::{Lab, assert_contains};
use super::manifests::{binding, claim_spec, database, job, object, pod_spec, settings, shop, workload};
use super::state::assert_same;

pub fn next_tenant(lab: &Lab) {
    lab.deploy("reused", "ann", &[database(1)]);
    lab.write_rows("reused", "db-0", "of-ann");
    let volume = lab.cluster.field("-n reused pvc/data-db-0", ".spec.volumeName");
    lab.delete_namespace("reused");
    lab.refuses("reused", "undo pvc/data-db-0 -n reused --yes", &[]);

    // A volume that comes back alone is not reserved for the name of its claim.
    lab.admin.succeeds(&format!("undo pv/{volume} --yes"));
    lab.deploy("reused", "bob", &[database(1)]);
    assert_eq!(lab.rows("reused", "db-0"), "");
    lab.cluster
        .k_until(&format!("get pv {volume}"), |shown| shown.contains("Released") && shown.contains("Retain"));
}

pub fn copy(lab: &Lab) {
    let mut objects = shop("ann", "of-ann");
    objects.extend([
        binding("reader", "view", json!({"kind": "ServiceAccount", "name": "default", "namespace": "taken"})),
        object(
            "batch/v1",
            "CronJob",
            "bills",
            json!({"spec": {"schedule": "@yearly", "jobTemplate": job()}}),
        ),
    ]);
    lab.deploy("taken", "ann", &objects);
    lab.write_rows("taken", "db-0", "of-ann");
    let of_ann = lab.contents("taken");
    lab.delete_namespace("taken");
    let deletion = lab.history("taken")[0]["revision"].clone();
    lab.deploy("taken", "bob", &[binding("bob", "admin", json!({"kind": "User", "name": "bob"}))]);
    let of_bob = lab.contents("taken");
    lab.refuses("taken", "undo namespace/taken --yes", &["--into-new-namespace"]);

    lab.admin.succeeds("undo namespace/taken --as beside --yes");
    assert_eq!(lab.rows("beside", "db-0"), "of-ann");
    let mut expected = of_ann.clone();
    expected.get_mut("rolebindings/reader").expect("a binding")["subjects"][0]["namespace"] = "beside".into();
    assert_same(&expected, &lab.contents("beside"));
    assert_eq!(lab.cluster.field("-n beside cronjob/bills", ".spec.suspend"), "true");
    assert_same(&of_bob, &lab.contents("taken"));

    lab.write_rows("beside", "db-0", "changed-in-the-copy");
    lab.delete_namespace("taken");
    lab.admin.succeeds(&format!("undo namespace/taken --revision {deletion} --yes"));
    assert_eq!(lab.rows("taken", "db-0"), "of-ann");
    assert_same(&of_ann, &lab.contents("taken"));
}

pub fn swap(lab: &Lab) {
    let claim = |name: &str| object("v1", "PersistentVolumeClaim", name, json!({"spec": claim_spec()}));
    let using =
        |name: &str| pod_spec(&[json!({"name": "data", "persistentVolumeClaim": {"claimName": name}})]);
    let objects = [
        database(2),
        claim("web"),
        workload("Deployment", "web", 1, using("web")),
        claim("bare"),
        object("v1", "Pod", "bare", json!({"spec": using("bare")})),
    ];
    let pods = ["db-0", "db-1", "deploy/web", "bare"];
    let deploy = |age: &str| {
        lab.deploy("swap", "ann", &objects);
        for pod in pods {
            lab.write_rows("swap", pod, &format!("{age}-{pod}"));
        }
    };
    deploy("old");
    let before = lab.contents("swap");
    let volume = lab.cluster.field("-n swap pvc/data-db-1", ".spec.volumeName");
    lab.delete_namespace("swap");
    deploy("new");
    assert_contains(&lab.admin.succeeds("history"), &["namespaces/swap"]);
    lab.refuses(
        "swap",
        "undo namespace/swap --yes",
        &["Blocked:", "--into-new-namespace", "--swap-volumes", &volume],
    );
    lab.refuses("swap", "undo namespace/swap --into-new-namespace --yes", &["--swap-volumes"]);

    let undo = "undo namespace/swap --into-new-namespace --swap-volumes --yes";
    lab.admin.succeeds(undo);
    assert_eq!(pods.map(|pod| lab.rows("swap", pod)), pods.map(|pod| format!("old-{pod}")));
    assert_same(&before, &lab.contents("swap"));
    assert_contains(&lab.admin.succeeds(undo), &["Nothing to undo"]);

    let history = lab.history("swap/persistentvolumeclaims/data-db-1");
    let swapped = history.iter().find(|entry| entry["verb"] == "delete" && entry["client"] == "trireme-swap");
    let revision = &swapped.expect("the deletion of the new claim")["revision"];
    lab.admin.succeeds(&format!("undo pvc/data-db-1 -n swap --revision {revision} --swap-volumes --yes"));
    assert_eq!(["db-0", "db-1"].map(|pod| lab.rows("swap", pod)), ["old-db-0", "new-db-1"]);
}

pub fn replaced_object(lab: &Lab) {
    lab.deploy("replaced", "ann", &[settings("right")]);
    let before = lab.contents("replaced");
    lab.cluster
        .k_with_input("-n replaced replace --force --validate=false -f -", &settings("wrong").to_string());
    lab.refuses("replaced", "undo cm/settings -n replaced --yes", &["--existing"]);
    lab.admin.succeeds("undo cm/settings -n replaced --existing replace --yes");
    assert_same(&before, &lab.contents("replaced"));
}

pub fn separate_claims(lab: &Lab) {
    let mut set = database(1);
    set["spec"]["persistentVolumeClaimRetentionPolicy"] = json!({"whenScaled": "Delete"});
    lab.deploy("apart", "ann", &[set]);
    lab.write_rows("apart", "db-0", "orders");
    let claim = "undo -n apart pvc/data-db-0";
    for mistake in ["delete statefulset/db pvc/data-db-0", "scale statefulset/db --replicas 0"] {
        let volume = lab.cluster.field("-n apart pvc/data-db-0", ".spec.volumeName");
        lab.cluster.k(&format!("-n apart {mistake}"));
        lab.cluster.k_until("get pv -o name", |left| !left.contains(&volume));
        lab.refuses("apart", "undo sts/db -n apart --yes", &[claim]);
        lab.admin.succeeds(&format!("{claim} --yes"));
        lab.admin.succeeds("undo sts/db -n apart --yes");
        assert_eq!(lab.rows("apart", "db-0"), "orders");
    }
}
