//! `trireme why --if-drained`: the prediction is compared with a real drain.

use serde_json::{Value, json};
use test_support::wait;

use crate::cluster::support::local::Cluster;
use crate::cluster::why::{create_all, example, object, pod_spec, why};
use crate::cluster::workloads::drains::Uncordon;

/// The pods of each application, and their fates.
const EXPECTED: [&str; 10] = [
    "daemon stays",
    "db does not fit",
    "guarded blocks",
    "large does not fit",
    "large goes to node-2",
    "queue blocks",
    "scratch ends",
    "single goes to node-2",
    "urgent goes to node-2",
    "victim ends",
];

pub fn agrees_with_a_drain(cluster: &Cluster) {
    deploy(cluster);
    let before = pods(cluster);
    let (arguments, lines) = example("--if-drained");
    let answer = wait::until("the expected prediction", || {
        wait::check(why(&cluster.kubeconfig(), arguments)?, |answer| predicted(answer) == EXPECTED)
    });
    let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    for line in &lines[1..] {
        assert!(words(&answer).contains(&words(line)), "{line}\n{answer}");
    }
    assert!(
        answer.contains("the drain would not finish") && answer.contains("preempted by depot/urgent-0"),
        "{answer}"
    );
    assert_eq!(cluster.field("node/node-1", ".spec.unschedulable"), "");

    let (_, command) = answer.trim().rsplit_once("kubectl ").expect("a command");
    let uncordon = Uncordon(cluster, "node-1");
    // The selector spares the pods of other steps.
    let drain = cluster.k_follow(&format!("{command} --pod-selector=step=why-drain"));
    drain.wait_for(|line| line.contains("queue-0") && line.contains("disruption budget"));
    let mut expected = EXPECTED.map(|line| line.replace("blocks", "stays"));
    expected.sort();
    wait::until("the predicted state", || {
        wait::check(observed(&before, &pods(cluster)), |now| *now == expected)
    });
    drop((drain, uncordon));
    quota_blocks_a_drain(cluster);
    cluster.k("-n depot annotate pod guarded trireme.io/delete-protection-");
    cluster.k("delete namespace/depot priorityclass/urgent --timeout=120s");
}

/// A full quota has room for a replacement; one that was lowered has none, so the budget does not recover.
fn quota_blocks_a_drain(cluster: &Cluster) {
    cluster.k("create namespace limited");
    let mut pair = workload("Deployment", "pair", json!({}), json!({}));
    pair["spec"]["replicas"] = 2.into();
    let budget = json!({"minAvailable": 1, "selector": {"matchLabels": {"app": "pair"}}});
    let quota = object("v1", "ResourceQuota", "pods", json!({"hard": {"pods": "2"}}));
    create_all(
        cluster,
        "limited",
        &[pair, object("policy/v1", "PodDisruptionBudget", "pair", budget), quota],
    );
    let expect = |fates: [&str; 2]| {
        wait::until("the expected prediction", || {
            wait::check(why(&cluster.kubeconfig(), "--if-drained node/node-1")?, |answer| {
                let lines: Vec<_> = answer.lines().filter(|line| line.contains("limited/pair")).collect();
                lines.len() == 2 && lines.iter().zip(fates).all(|(line, fate)| line.contains(fate))
            })
        })
    };
    cluster.k_until("-n limited get pdb -o jsonpath={.items[*].status.currentHealthy}", |shown| shown == "2");
    expect(["goes to node-2"; 2]);
    cluster.k("label namespace limited pod-security.kubernetes.io/enforce=restricted");
    expect(["does not start: cannot create pods: violates PodSecurity", "blocks: pdb/pair"]);
    cluster.k("label namespace limited pod-security.kubernetes.io/enforce-");
    cluster.k(r#"-n limited patch quota pods -p '{"spec":{"hard":{"pods":"1"}}}'"#);
    expect(["does not fit: exceeded quota", "blocks: pdb/pair"]);
    let uncordon = Uncordon(cluster, "node-1");
    let drain = cluster.k_follow("drain node-1 --pod-selector=app=pair");
    drain.wait_for(|line| line.contains("disruption budget"));
    cluster.k_until("-n limited get events --field-selector=reason=FailedCreate", |shown| {
        shown.contains("exceeded quota")
    });
    drop((drain, uncordon));
    cluster.k("delete namespace limited --wait=false");
}

/// Returns `APPLICATION FATE` for each pod of this step, sorted.
fn predicted(answer: &str) -> Vec<String> {
    let fate = |line: &str| {
        let (name, rest) = line.trim().strip_prefix("depot/")?.split_once(' ')?;
        Some(format!("{} {}", name.split('-').next()?, rest.trim().split(':').next()?))
    };
    let mut fates: Vec<_> = answer.lines().filter_map(fate).collect();
    fates.sort();
    fates
}

/// Returns the same for the pods that were on node-1, have gone, or are new.
fn observed(before: &[Value], now: &[Value]) -> Vec<String> {
    let label = |pod: &Value| pod["metadata"]["labels"]["app"].as_str().expect("a label").to_owned();
    let fate = |pod: &Value| {
        let is_old = before.iter().any(|old| old["metadata"]["uid"] == pod["metadata"]["uid"]);
        let fate = match pod["spec"]["nodeName"].as_str() {
            _ if pod["metadata"]["deletionTimestamp"].is_string() => "is being deleted".to_owned(),
            Some("node-1") if is_old => "stays".to_owned(),
            _ if is_old => return None,
            Some(node) => format!("goes to {node}"),
            None if pod["status"]["conditions"][0]["reason"] == "Unschedulable" => "does not fit".to_owned(),
            None => "is new".to_owned(),
        };
        Some(format!("{} {fate}", label(pod)))
    };
    let gone = before.iter().filter(|old| now.iter().all(|pod| label(pod) != label(old)));
    let mut fates: Vec<_> =
        now.iter().filter_map(fate).chain(gone.map(|old| format!("{} ends", label(old)))).collect();
    fates.sort();
    fates
}

fn pods(cluster: &Cluster) -> Vec<Value> {
    let list: Value = serde_json::from_str(&cluster.k("-n depot get pods -o json")).expect("JSON");
    list["items"].as_array().expect("a list").clone()
}

/// Starts the pods on node-1; `victim` and `ballast` on node-2, which then has room for only one of the two `large` ones.
fn deploy(cluster: &Cluster) {
    cluster.k("create namespace depot");
    cluster.k("create priorityclass urgent --value=100");
    cluster.k_until("-n depot get serviceaccount default", |_| true);
    let memory = cluster.field("node/node-2", ".status.allocatable.memory");
    let memory = api::formats::quantity::Quantity::parse(&memory).expect("a quantity").value();
    let share =
        |percent: i64| json!({"resources": {"requests": {"memory": (memory / 100 * percent).to_string()}}});
    let port = json!({"ports": [{"containerPort": 80, "hostPort": 9381}]});
    let none = || json!({});
    let on = |node: &str| json!({"nodeName": node});
    let mut scratch = bare("scratch", on("node-1"), none());
    scratch["spec"]["volumes"] = json!([{"name": "tmp", "emptyDir": {}}]);
    let mut guarded = bare("guarded", on("node-1"), none());
    guarded["metadata"]["annotations"] = json!({"trireme.io/delete-protection": "true"});
    let mut db = workload(
        "StatefulSet",
        "db",
        none(),
        json!({"volumeMounts": [{"name": "data", "mountPath": "/data"}]}),
    );
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
    db["spec"]["volumeClaimTemplates"] = json!([{"metadata": {"name": "data"}, "spec": claim}]);
    let mut large = workload("Deployment", "large", none(), share(30));
    large["spec"]["replicas"] = 2.into();
    let mut single = workload("Deployment", "single", none(), none());
    single["metadata"]["annotations"] = json!({"trireme.io/replace-before-eviction": "true"});
    let budget = |app: &str| {
        object(
            "policy/v1",
            "PodDisruptionBudget",
            app,
            json!({"minAvailable": 1, "selector": {"matchLabels": {"app": app}}}),
        )
    };
    let others = [
        bare("victim", on("node-2"), port.clone()),
        bare("ballast", on("node-2"), share(50)),
        workload("StatefulSet", "urgent", json!({"priorityClassName": "urgent"}), port),
        workload("StatefulSet", "queue", none(), none()),
        workload("DaemonSet", "daemon", none(), none()),
    ];
    create_all(
        cluster,
        "depot",
        &[&others[..], &[scratch, guarded, db, large, single, budget("queue"), budget("single")]].concat(),
    );
    cluster.k_until("-n depot get pods", |shown| shown.matches(" 1/1 ").count() == 12);
    cluster.k_until("-n depot get pdb -o jsonpath={.items[*].status.currentHealthy}", |shown| shown == "1 1");
}

fn bare(name: &str, spec: Value, container: Value) -> Value {
    let mut pod = object("v1", "Pod", name, pod_spec(spec, container));
    pod["metadata"]["labels"]["step"] = "why-drain".into();
    pod
}

/// Returns a workload whose pods prefer node-1.
fn workload(kind: &str, name: &str, mut spec: Value, container: Value) -> Value {
    let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["node-1"]}]});
    spec["affinity"]["nodeAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"] =
        json!([{"weight": 100, "preference": term}]);
    // Without constraints, the default ones would spread the replicas.
    spec["topologySpreadConstraints"] =
        json!([{"maxSkew": 9, "topologyKey": "kubernetes.io/os", "whenUnsatisfiable": "DoNotSchedule"}]);
    let labels = json!({"app": name, "step": "why-drain"});
    let template = json!({"metadata": {"labels": labels}, "spec": pod_spec(spec, container)});
    object("apps/v1", kind, name, json!({"selector": {"matchLabels": labels}, "template": template}))
}
