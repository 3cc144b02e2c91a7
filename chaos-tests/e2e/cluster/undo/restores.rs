//! The order, the completeness and the exit status of restores.

use std::path::PathBuf;

use serde_json::json;
use test_support::wait;

use super::lab::{Lab, User, assert_contains};
use super::manifests::{
    binding, claim_spec, database, job, object, pod_spec, secret, settings, shop, workload,
};
use super::state::assert_same;
use crate::cluster::support::local::text;

const POLICY_DEFINITION: &str = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: policies.guards.example.com}
spec:
  group: guards.example.com
  scope: Namespaced
  names: {kind: Policy, plural: policies}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
";

pub fn guards(lab: &Lab) {
    lab.cluster.apply(POLICY_DEFINITION);
    let limits = json!({"limits": [{"type": "Container", "default": {"memory": "64Mi"}}]});
    let objects = [
        object("v1", "ResourceQuota", "pods", json!({"spec": {"hard": {"pods": "2"}}})),
        object("v1", "LimitRange", "memory", json!({"spec": limits})),
        object("guards.example.com/v1", "Policy", "strict", json!({})),
        workload("Deployment", "web", 8, pod_spec(&[json!({"name": "data", "emptyDir": {}})])),
    ];
    let admitted_pods = || {
        wait::until("the ReplicaSet has created all pods that it may", || {
            let sets = lab.admin.get("/apis/apps/v1/namespaces/guarded/replicasets");
            let wanted = if sets.to_string().contains("ReplicaFailure") { 2 } else { 8 };
            wait::check(lab.admin.list("/api/v1/namespaces/guarded/pods"), |pods| pods.len() >= wanted)
        })
    };
    lab.deploy("guarded", "ann", &objects);
    admitted_pods();
    lab.delete_namespace("guarded");
    lab.admin.succeeds("undo namespace/guarded --yes");

    let pods = admitted_pods();
    assert_eq!(pods.len(), 2);
    for pod in &pods {
        assert_eq!(pod["spec"]["containers"][0]["resources"]["limits"]["memory"], "64Mi");
    }
    let created = |name: &str| {
        let entry =
            lab.history(&format!("guarded/{name}")).into_iter().find(|entry| entry["verb"] == "create");
        entry.and_then(|entry| entry["revision"].as_u64()).expect("a creation")
    };
    let set = lab.cluster.field("-n guarded replicasets", ".items[0].metadata.name");
    let first_workload = created("deployments.apps/web").min(created(&format!("replicasets.apps/{set}")));
    for guard in ["resourcequotas/pods", "limitranges/memory", "policies.guards.example.com/strict"] {
        assert!(created(guard) < first_workload, "{guard} was restored after a workload");
    }
}

pub fn ephemeral_volumes(lab: &Lab) {
    let pod =
        pod_spec(&[json!({"name": "data", "ephemeral": {"volumeClaimTemplate": {"spec": claim_spec()}}})]);
    let objects = [workload("StatefulSet", "cache", 1, pod.clone()), workload("Deployment", "web", 1, pod)];
    let read = || ["cache-0", "deploy/web"].map(|pod| lab.rows("ephemeral", pod));
    lab.deploy("ephemeral", "ann", &objects);
    assert_eq!(read(), ["", ""]);
    lab.delete_namespace("ephemeral");
    lab.admin.succeeds("undo namespace/ephemeral --yes");
    assert_eq!(read(), ["", ""]);
    for claim in lab.admin.list("/api/v1/namespaces/ephemeral/persistentvolumeclaims") {
        assert_eq!(claim["metadata"]["ownerReferences"][0]["kind"], "Pod", "{claim}");
    }
}

/// Runs an undo that restores only a part, and names the `missing` object.
#[track_caller]
fn restores_a_part(lab: &Lab, line: &str, missing: &str) {
    let output = lab.admin.run(line);
    assert_eq!(output.status.code(), Some(1), "{}", text(&output));
    assert_contains(&text(&output), &["Restored:", missing, "the restore is incomplete"]);
}

pub fn erased_data(lab: &Lab) {
    let is_on_a_node = |rows: &str| {
        let has_rows =
            |dir: PathBuf| std::fs::read_to_string(dir.join("rows")).is_ok_and(|found| found.trim() == rows);
        lab.volume_directories().into_iter().any(has_rows)
    };
    lab.deploy("erased", "ann", &[database(2)]);
    lab.write_rows("erased", "db-0", "to-be-purged");
    lab.write_rows("erased", "db-1", "not-to-be-kept");
    let volume = lab.cluster.field("-n erased pvc/data-db-0", ".spec.volumeName");
    lab.cluster.k("-n erased annotate pvc data-db-1 trireme.io/keep-data=false");
    lab.delete_namespace("erased");
    lab.settled_volumes();
    wait::until("the annotated volume is erased", || !is_on_a_node("not-to-be-kept"));
    lab.refuses("erased", "undo namespace/erased --yes", &["data-db-1", "empty volume"]);
    restores_a_part(lab, "undo namespace/erased --yes --partial", "data-db-1");
    assert_eq!(["db-0", "db-1"].map(|pod| lab.rows("erased", pod)), ["to-be-purged", ""]);

    lab.delete_namespace("erased");
    lab.settled_volumes();
    assert!(is_on_a_node("to-be-purged"));
    let unconfirmed = lab.admin.run("history namespace/erased --purge");
    assert!(!unconfirmed.status.success() && is_on_a_node("to-be-purged"), "{unconfirmed:?}");
    lab.admin.succeeds("history namespace/erased --purge --yes");
    assert!(!is_on_a_node("to-be-purged"));
    lab.refuses("erased", &format!("undo pv/{volume} --yes"), &[]);
}

/// A GitOps tool creates the deleted namespace again, and its user deletes that to make room.
pub fn empty_successor(lab: &Lab) {
    lab.deploy("twice", "ann", &[database(1)]);
    lab.write_rows("twice", "db-0", "precious");
    lab.delete_namespace("twice");
    lab.deploy("twice", "ann", &[database(1)]);
    assert_eq!(lab.rows("twice", "db-0"), "");
    lab.delete_namespace("twice");
    lab.settled_volumes();
    let refusal = text(&lab.admin.run("undo namespace/twice --yes"));
    let (_, earlier) = refusal.split_once(" or --revision ").unwrap_or_else(|| panic!("{refusal}"));
    lab.admin.succeeds(&format!(
        "undo namespace/twice --yes --revision {}",
        earlier.split(' ').next().expect("a revision")
    ));
    assert_eq!(lab.rows("twice", "db-0"), "precious");
}

pub fn exit_status(lab: &Lab) {
    let mut objects = shop("ann", "of-ann");
    objects.push(binding("eve", "view", json!({"kind": "User", "name": "eve"})));
    objects.push(object("batch/v1", "Job", "migration", job()));
    lab.deploy("outcome", "ann", &objects);
    lab.write_rows("outcome", "db-0", "of-ann");
    lab.cluster.k("-n outcome wait --for=condition=complete job/migration --timeout=120s");
    lab.delete_namespace("outcome");
    assert_contains(
        &lab.admin.succeeds("undo namespace/outcome --yes"),
        &["Skipped:", "jobs.batch/migration"],
    );
    assert_eq!(lab.rows("outcome", "db-0"), "of-ann");

    // The role `admin` does not allow creating the ControllerRevisions that go with a StatefulSet.
    let [tenant, viewer] = ["ann", "eve"].map(|name| User::new(&lab.cluster, name, &[]));
    tenant.delete("/apis/apps/v1/namespaces/outcome/statefulsets/db");
    lab.cluster.k_until("-n outcome get pods,controllerrevisions -o name", |left| !left.contains("/db-"));
    let before = lab.state("outcome");
    let shown = lab.check_refusal("outcome", &before, &viewer.run("undo sts/db -n outcome --dry-run"));
    assert_contains(&shown, &["forbidden"]);
    tenant.succeeds("undo sts/db -n outcome --yes");
    assert_eq!(lab.rows("outcome", "db-0"), "of-ann");
}

/// It selects namespaces by a label, so the dry run needs the labels of a namespace that does not exist.
const ADMISSION_POLICY: &str = r#"
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: no-settings}
spec:
  matchConstraints:
    namespaceSelector: {matchLabels: {tenant: restricted}}
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [configmaps]}]
  validations: [{expression: "object.metadata.name != 'settings'", message: settings are not allowed}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: no-settings}
spec: {policyName: no-settings, validationActions: [Deny]}
"#;

pub fn rejected_object(lab: &Lab) {
    lab.deploy("rejected", "restricted", &[secret("right"), settings("right")]);
    let before = lab.contents("rejected");
    lab.delete_namespace("rejected");
    lab.cluster.apply(ADMISSION_POLICY);
    lab.deploy("probe", "restricted", &[]);
    let probe = "-n probe create configmap settings --dry-run=server";
    let reason = "settings are not allowed";
    lab.cluster.until_refused(probe, reason);
    for line in ["undo namespace/rejected --dry-run", "undo namespace/rejected --yes"] {
        lab.refuses("rejected", line, &["Blocked:", "configmaps/settings", reason, "--partial"]);
    }

    restores_a_part(lab, "undo namespace/rejected --partial --yes", "configmaps/settings");
    let mut allowed = before.clone();
    allowed.remove("configmaps/settings");
    assert_same(&allowed, &lab.contents("rejected"));

    lab.cluster.k_with_input("delete -f -", ADMISSION_POLICY);
    lab.cluster.k_until(probe, |_| true);
    lab.admin.succeeds("undo namespace/rejected --yes");
    assert_same(&before, &lab.contents("rejected"));
}
