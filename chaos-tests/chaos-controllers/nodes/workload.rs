//! Objects of a run, their placement on nodes, and the actions of users.

use api::annotations::{FENCE_BY_DEFAULT, FENCE_BY_TOLERATION, FENCING};
use api::json::{Value, items, json, remove, set};
use api::meta;
use api::well_known::UNREACHABLE_TAINT;
use api::writes::delete::DeleteOptions;
use fake_api::{Author, Store, condition};

use super::plan::{Fencing, Kind, Plan};
use super::world::node_name;

/// Pods of the StatefulSet.
pub const MEMBERS: [&str; 2] = ["db-0", "db-1"];
pub const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// Returns the application of a pod.
pub fn app_of(pod_name: &str) -> &str {
    pod_name.split_once('-').map_or(pod_name, |(app, _)| app)
}

/// Returns what the pod must have for itself: its name or its volume. Returns `None` if it may run twice.
pub fn exclusive_identity(pod_name: &str) -> Option<&str> {
    match app_of(pod_name) {
        "db" => Some(pod_name),
        app @ ("disk" | "operator") => Some(app),
        _ => None,
    }
}

/// Creates the namespaces, the Leases of the nodes, the StatefulSet `db` and the Deployment `web`. The plan may add the pod `task`,
/// the ReplicaSet `disk`, and an application of another shape.
pub fn create(store: &Store, plan: &Plan) {
    let of_new_cluster = json!({FENCE_BY_DEFAULT: "false", FENCE_BY_TOLERATION: "false"});
    add(store, "namespaces", "kube-system", json!({"metadata": {"annotations": of_new_cluster}}));
    add(store, "namespaces", "default", json!({"metadata": {"annotations": fencing_request(plan)}}));
    for node in 0..plan.nodes {
        add(store, "leases", &node_name(node), json!({"spec": {}}));
    }
    add_stateful_set(store, plan);
    add(store, "deployments", "web", owner(plan, "web", 1));
    if plan.has_bare_pod {
        add(store, "pods", "task", template(plan, "task"));
    }
    if plan.has_volume {
        add_volume_user(store, plan);
    }
    if let Some(shape) = plan.shape {
        add_claim(store, "shared", "ReadWriteMany");
        add_shape(store, plan, shape);
    }
}

/// Returns the annotations that ask for fencing if the plan does.
fn fencing_request(plan: &Plan) -> Value {
    if plan.fencing == Fencing::Unrequested { json!({}) } else { json!({FENCING: "true"}) }
}

fn add(store: &Store, plural: &str, name: &str, mut object: Value) {
    let namespace = if plural == "leases" { "kube-node-lease" } else { "default" };
    set(&mut object, "metadata.name", name);
    let created =
        store.create(Author::User, &store.target(plural, namespace, ""), object.to_string().as_bytes());
    created.expect("a valid object");
}

fn template(plan: &Plan, app: &str) -> Value {
    json!({"metadata": {"labels": {"app": app}}, "spec": {"terminationGracePeriodSeconds": plan.grace_s,
        "containers": [{"name": "main", "image": "main"}]}})
}

fn owner(plan: &Plan, app: &str, replicas: usize) -> Value {
    json!({"spec": {"replicas": replicas, "selector": {"matchLabels": {"app": app}}, "template": template(plan, app)}})
}

fn add_stateful_set(store: &Store, plan: &Plan) {
    let mut db = owner(plan, "db", MEMBERS.len());
    let toleration = json!({"key": UNREACHABLE_TAINT, "operator": "Exists", "effect": "NoExecute",
        "tolerationSeconds": plan.toleration_s});
    set(&mut db, "spec.template.spec.tolerations", vec![toleration]);
    set(&mut db, "spec.podManagementPolicy", plan.policy);
    add(store, "statefulsets", "db", db);
}

fn add_claim(store: &Store, name: &str, access_mode: &str) {
    let volume = json!({"spec": {"accessModes": [access_mode], "capacity": {"storage": "1Gi"},
        "csi": {"driver": "disks.example.com", "volumeHandle": name}}});
    add(store, "persistentvolumes", name, volume);
    let claim = json!({"spec": {"accessModes": [access_mode], "volumeName": name,
        "resources": {"requests": {"storage": "1Gi"}}}});
    add(store, "persistentvolumeclaims", name, claim);
}

fn volumes(kind: &str, source: Value) -> Value {
    json!([{"name": "data", kind: source}])
}

fn claim_volumes(claim: &str) -> Value {
    volumes("persistentVolumeClaim", json!({"claimName": claim}))
}

fn add_volume_user(store: &Store, plan: &Plan) {
    add_claim(store, "disk", "ReadWriteOnce");
    let mut disk = owner(plan, "disk", 1);
    set(&mut disk, "spec.template.spec.volumes", claim_volumes("disk"));
    add(store, "replicasets", "disk", disk);
}

fn add_shape(store: &Store, plan: &Plan, shape: &str) {
    let (path, value) = match shape {
        "pinned" => ("spec.template.spec.nodeSelector", json!({"name": node_name(0)})),
        "hostpath" => ("spec.template.spec.volumes", volumes("hostPath", json!({"path": "/data"}))),
        "emptydir" => ("spec.template.spec.volumes", volumes("emptyDir", json!({}))),
        "recreate" => ("spec.strategy.type", "Recreate".into()),
        "shared" => ("spec.template.spec.volumes", claim_volumes("shared")),
        _ => return operate(store, plan),
    };
    let mut deployment = owner(plan, shape, 1);
    set(&mut deployment, path, value);
    add(store, "deployments", shape, deployment);
}

/// Creates the pod `operator` as soon as its name is free. Only its own annotation shows that it must not run twice.
pub fn operate(store: &Store, plan: &Plan) {
    if plan.shape == Some("operator") && store.get("pods", "default", "operator").is_none() {
        let mut pod = template(plan, "operator");
        set(&mut pod, "metadata.annotations", fencing_request(plan));
        set(&mut pod, "spec.volumes", claim_volumes("shared"));
        add(store, "pods", "operator", pod);
    }
}

/// Binds each pending pod to the first ready, selected node without taints that has the fewest pods of its application.
pub fn schedule(store: &Store) {
    for pod in store.list("pods").iter().filter(|pod| pod.text("spec.nodeName").is_empty()) {
        let mut nodes = store.list("nodes");
        let mut siblings = store.list("pods");
        nodes.retain(|node| {
            let is_selected = ["", node.name()].contains(&pod.text("spec.nodeSelector.name"));
            is_selected
                && condition(&node.value, "Ready") == "True"
                && items(&node.value, "spec.taints").is_empty()
        });
        siblings.retain(|other| other.text("metadata.labels.app") == pod.text("metadata.labels.app"));
        // This stands for the attachment of the volume, which lasts until its pod is removed.
        if app_of(pod.name()) == "disk"
            && siblings.iter().any(|other| !other.text("spec.nodeName").is_empty())
        {
            continue;
        }
        let load = |name: &str| siblings.iter().filter(|other| other.text("spec.nodeName") == name).count();
        if let Some(node) =
            nodes.iter().min_by_key(|node| load(node.name())).filter(|_| !meta::is_deleting(&pod.value))
        {
            let target = store.target("pods", "default", pod.name());
            store.edit(Author::Model, &target, &mut |pod| set(pod, "spec.nodeName", node.name()));
        }
    }
}

/// Makes the writes of users at the start or the end of a fault.
pub fn act(store: &Store, plan: &Plan, kind: Kind, is_start: bool) {
    let delete = |plural: &str, name: &str| {
        // The object may not exist at this moment.
        drop(store.delete(Author::User, &store.target(plural, "default", name), &DeleteOptions::default()));
    };
    match kind {
        Kind::PodDeleted(ordinal) if is_start => delete("pods", MEMBERS[ordinal]),
        Kind::NodeDeleted(node) if is_start => delete("nodes", &node_name(node)),
        Kind::Deregistered(node) if is_start && !has_exclusive_pod(store, node) => {
            delete("nodes", &node_name(node))
        }
        Kind::Orphaned if is_start => delete("statefulsets", "db"),
        Kind::Orphaned => orphan_members(store),
        Kind::Adopted if is_start => add_stateful_set(store, plan),
        Kind::Rollout if is_start => {
            store.edit(
                Author::User,
                &store.target("deployments", "default", "recreate"),
                &mut |deployment| {
                    set(deployment, "spec.template.metadata.labels.version", "2");
                },
            );
        }
        Kind::OutOfService(node) => {
            store.edit(Author::User, &store.target("nodes", "", &node_name(node)), &mut |node| {
                let mut taints = items(node, "spec.taints").to_vec();
                taints.retain(|taint| taint["key"] != OUT_OF_SERVICE);
                taints.extend(is_start.then(|| json!({"key": OUT_OF_SERVICE, "effect": "NoExecute"})));
                set(node, "spec.taints", taints);
            });
        }
        _ => {}
    }
}

/// The deletion of a Node declares that its pods have ended. As on Kubernetes, they run twice if that is not true.
fn has_exclusive_pod(store: &Store, node: usize) -> bool {
    let name = node_name(node);
    store
        .list("pods")
        .iter()
        .any(|pod| pod.text("spec.nodeName") == name && exclusive_identity(pod.name()).is_some())
}

fn orphan_members(store: &Store) {
    for plural in ["pods", "controllerrevisions"] {
        for object in store.list(plural).iter().filter(|object| app_of(object.name()) == "db") {
            let target = store.target(plural, "default", object.name());
            store
                .edit(Author::Model, &target, &mut |object| drop(remove(object, "metadata.ownerReferences")));
        }
    }
}
