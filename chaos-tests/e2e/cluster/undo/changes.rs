//! Undo of changes, when other writers have changed the object, too.

use serde_json::{Value, json};

use super::lab::{Lab, assert_contains};
use super::manifests::{object, settings, workload};
use super::state::assert_same;
use crate::cluster::admin::succeeded;
use crate::cluster::support::local::text;

pub fn field_managers(lab: &Lab) {
    let apply = |manager: &str, manifest: Value| {
        let line = format!("-n applied apply --server-side --validate=false --field-manager={manager} -f -");
        lab.cluster.try_k_with_input(&line, &manifest.to_string())
    };
    let chart = |image: &str, variable: &str| {
        let container = json!({"name": "main", "image": image, "env": [{"name": variable, "value": "on"}]});
        workload("Deployment", "web", 0, json!({"containers": [container]}))
    };
    let tuning =
        |seconds: u32| object("apps/v1", "Deployment", "web", json!({"spec": {"minReadySeconds": seconds}}));
    let fields = || {
        let paths = [
            ".template.spec.containers[0].image",
            ".template.spec.containers[0].env[*].name",
            ".minReadySeconds",
        ];
        paths.map(|path| lab.cluster.field("-n applied deploy/web", &format!(".spec{path}")))
    };
    lab.deploy("applied", "ann", &[]);
    succeeded(&apply("helm", chart("web:1", "FIRST")));
    succeeded(&apply("tuner", tuning(5)));
    succeeded(&apply("helm", chart("web:2", "SECOND")));
    lab.admin.succeeds("undo deploy/web -n applied --yes");
    assert_eq!(fields(), ["web:1", "FIRST", "5"]);

    assert_contains(&text(&apply("stranger", tuning(9))), &["conflict", "tuner"]);
    // An apply removes the variable that the undo has brought back only if its manager owns it again.
    succeeded(&apply("helm", chart("web:3", "THIRD")));
    succeeded(&apply("tuner", tuning(7)));
    assert_eq!(fields(), ["web:3", "THIRD", "7"]);
}

pub fn stale_plan(lab: &Lab) {
    let path = "/api/v1/namespaces/stale/configmaps/settings";
    let set = |value: &str| drop(lab.admin.patch(path, &settings(value)));
    let undo = "/trireme/v1/namespaces/stale/configmaps/settings/undo";
    let plan = |existing: Option<&str>| {
        lab.admin.send("POST", undo, &json!({"existing": existing, "dryRun": true}), &[])["plan"].take()
    };
    let execute = |existing: Option<&str>, plan: Value| {
        let request = json!({"existing": existing, "plan": plan});
        lab.cluster.try_k_with_input(&format!("create --raw {undo} -f -"), &request.to_string())
    };
    let check = |existing: Option<&str>, meanwhile: &dyn Fn()| {
        let stale = plan(existing);
        meanwhile();
        let before = lab.state("stale");
        assert_contains(&text(&execute(existing, stale)), &["(Conflict)"]);
        assert_same(&before, &lab.state("stale"));
        succeeded(&execute(existing, plan(existing)));
        assert_eq!(lab.admin.get(path)["data"]["value"], "second");
    };
    lab.deploy("stale", "ann", &[settings("first")]);
    set("second");
    check(None, &|| set("third"));
    lab.admin.delete(path);
    check(Some("replace"), &|| lab.deploy("stale", "ann", &[settings("fourth")]));
}

pub fn gap(lab: &Lab) {
    let path = "/api/v1/namespaces/gap/configmaps/settings";
    lab.deploy("gap", "ann", &[settings("leaked")]);
    lab.admin.patch(path, &settings("rotated"));
    lab.change_in_bulk("gap");
    lab.refuses("gap", "undo cm/settings -n gap --yes", &["was not recorded"]);

    // A change after the gap can be taken back, but no change before it.
    let before = lab.contents("gap");
    let revision = lab.history("gap/configmaps/settings")[0]["revision"].clone();
    lab.admin.patch(path, &settings("wrong"));
    lab.refuses(
        "gap",
        &format!("undo cm/settings -n gap --revision {revision} --yes"),
        &["was not recorded"],
    );
    lab.admin.succeeds("undo cm/settings -n gap --yes");
    assert_same(&before, &lab.contents("gap"));
}
