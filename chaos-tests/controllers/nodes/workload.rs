//! Objects of a run, their placement on nodes, and the actions of users.

use api::delete::DeleteOptions;
use api::json::{Value, json};
use api::meta;
use api::value::{items, set};
use fake_api::{Author, Store, condition};
use rules::fencing::UNREACHABLE;

use super::plan::{Kind, Plan};
use super::world::node_name;

/// Pods of the StatefulSet.
pub const MEMBERS: [&str; 2] = ["db-0", "db-1"];
pub const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// Creates the Leases of the nodes, the StatefulSet `db`, the ReplicaSet `web` with one pod, and perhaps the pod `task`.
pub fn create(store: &Store, plan: &Plan) {
    let create = |plural: &str, namespace: &str, name: &str, mut object: Value| {
        set(&mut object, "metadata.name", name);
        let created =
            store.create(Author::User, &store.target(plural, namespace, ""), object.to_string().as_bytes());
        created.expect("a valid object");
    };
    for node in 0..plan.nodes {
        create("leases", "kube-node-lease", &node_name(node), json!({"spec": {}}));
    }
    let pod = |app: &str| {
        json!({"metadata": {"labels": {"app": app}}, "spec": {"terminationGracePeriodSeconds": plan.grace_s,
            "containers": [{"name": "main", "image": "main"}]}})
    };
    let owner = |app: &str, replicas: usize| json!({"spec": {"replicas": replicas, "selector": {"matchLabels": {"app": app}}, "template": pod(app)}});
    let mut db = owner("db", MEMBERS.len());
    let toleration = json!({"key": UNREACHABLE, "operator": "Exists", "effect": "NoExecute",
        "tolerationSeconds": plan.toleration_s});
    set(&mut db, "spec.template.spec.tolerations", vec![toleration]);
    set(&mut db, "spec.podManagementPolicy", plan.policy);
    create("statefulsets", "default", "db", db);
    create("replicasets", "default", "web", owner("web", 1));
    if plan.has_bare_pod {
        create("pods", "default", "task", pod("task"));
    }
}

/// Binds each pending pod to the first ready node without taints that has the fewest pods of its application.
pub fn schedule(store: &Store) {
    for pod in store.list("pods").iter().filter(|pod| pod.text("spec.nodeName").is_empty()) {
        let mut nodes = store.list("nodes");
        let mut siblings = store.list("pods");
        nodes.retain(|node| {
            condition(&node.value, "Ready") == "True" && items(&node.value, "spec.taints").is_empty()
        });
        siblings.retain(|other| other.text("metadata.labels.app") == pod.text("metadata.labels.app"));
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
pub fn act(store: &Store, kind: Kind, is_start: bool) {
    let delete = |plural: &str, name: &str| {
        // The object may not exist at this moment.
        drop(store.delete(Author::User, &store.target(plural, "default", name), &DeleteOptions::default()));
    };
    match kind {
        Kind::PodDeleted(ordinal) if is_start => delete("pods", MEMBERS[ordinal]),
        Kind::NodeDeleted(node) if is_start => delete("nodes", &node_name(node)),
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
