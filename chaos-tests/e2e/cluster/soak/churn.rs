//! The activities of a busy cluster in one hour. Each uses new names, and removes what it has created.
//!
//! In a month they run about 13,000 pods, and create 720 each of namespaces, claims, definitions, nodes and users.

use std::io::Write;
use std::net::TcpStream;

use faults::api::{is_ready, items};
use serde_json::{Value, json};
use test_support::wait;

use super::Soak;
use super::manifests::{self, collection, object, path};
use crate::cluster::images::BUSYBOX;
use crate::cluster::support::local::{REGISTRY_PORT, text};
use crate::cluster::support::{oci, tools};
use crate::cluster::undo::lab::User;

/// Each gets the number of the hour in the month.
pub const ACTIVITIES: [fn(&Soak, usize); 9] =
    [jobs, rollout, preview, operator, clients, node, backups, questions, manifest];

/// A CronJob that runs every five minutes has as many.
const JOBS: usize = 12;
const SHOP: &str = "shop";
const WEB: &str = "/apis/apps/v1/namespaces/shop/deployments/web";
/// Marks the namespaces and definitions of planted leaks.
const LEAKED: &str = "leaked";

pub fn deploy_permanent_objects(soak: &Soak) {
    let backup = json!({"metadata": {"annotations": {"trireme.io/backup": "true"}}});
    let mut objects = [manifests::application("web", "shop.localhost"), manifests::writer("ledger")].concat();
    objects.push(object("v1", "ConfigMap", "settings", json!({})));
    deploy(soak, &object("v1", "Namespace", SHOP, backup), &objects);
}

/// Creates a namespace with objects, and waits for their pods.
fn deploy(soak: &Soak, namespace: &Value, objects: &[Value]) {
    let name = namespace["metadata"]["name"].as_str().expect("a name");
    create(soak, "", std::slice::from_ref(namespace));
    create(soak, name, objects);
    for object in objects {
        match object["kind"].as_str() {
            Some("Deployment") => await_rollout(soak, &path(name, object)),
            Some("Pod") => await_state(soak, &path(name, object), is_ready),
            _ => {}
        }
    }
}

fn create(soak: &Soak, namespace: &str, objects: &[Value]) {
    objects.iter().for_each(|object| soak.admin.create(&collection(namespace, object), object));
}

fn delete(soak: &Soak, namespace: &str, objects: &[Value]) {
    objects.iter().for_each(|object| soak.admin.delete(&path(namespace, object)));
}

fn await_state(soak: &Soak, path: &str, is_wanted: impl Fn(&Value) -> bool) {
    wait::until(path, || wait::check(soak.admin.get(path), &is_wanted));
}

fn await_rollout(soak: &Soak, path: &str) {
    await_state(soak, path, |deployment| {
        let status = &deployment["status"];
        let counts = ["replicas", "updatedReplicas", "availableReplicas"].map(|count| &status[count]);
        status["observedGeneration"] == deployment["metadata"]["generation"]
            && counts == [&deployment["spec"]["replicas"]; 3]
            && status["terminatingReplicas"].as_u64().unwrap_or(0) == 0
    });
}

/// Runs Jobs that write logs. One fails, and every fourth hour one pulls a new image.
fn jobs(soak: &Soak, hour: usize) {
    let job = |n| {
        let image = if n == 1 && hour.is_multiple_of(4) { push_image(hour) } else { BUSYBOX.to_owned() };
        manifests::job(&format!("report-{hour}-{n}"), &image, &format!("seq 2000; test {n} != 0"))
    };
    let jobs: Vec<Value> = (0..JOBS).map(job).collect();
    create(soak, SHOP, &jobs);
    for job in &jobs {
        let path = path(SHOP, job);
        let has_ended = |condition: &Value| condition["type"] == "Complete" || condition["type"] == "Failed";
        await_state(soak, &path, |job| items(job, "/status/conditions").iter().any(has_ended));
        soak.admin.send("DELETE", &path, &json!({"propagationPolicy": "Background"}), &[404]);
    }
    let pods = "/api/v1/namespaces/shop/pods?labelSelector=job-name";
    wait::until("the pods of the Jobs are gone", || wait::check(soak.admin.list(pods), Vec::is_empty));
}

fn push_image(hour: usize) -> String {
    let registry = format!("127.0.0.1:{REGISTRY_PORT}");
    let files = tempfile::tempdir().expect("a directory");
    std::fs::write(files.path().join("version"), hour.to_string()).expect("a file");
    oci::with_files(files.path()).push(&registry, "soak/report", &hour.to_string());
    format!("{registry}/soak/report:{hour}")
}

fn rollout(soak: &Soak, hour: usize) {
    soak.admin.patch(
        WEB,
        &json!({"spec": {"template": {"metadata": {"annotations": {"release": hour.to_string()}}}}}),
    );
    await_rollout(soak, WEB);
}

/// Deploys a branch into a namespace of its own, and deletes that. Twice a day, the deletion is undone and repeated.
fn preview(soak: &Soak, hour: usize) {
    let name = format!("preview-{hour}");
    let namespace = object("v1", "Namespace", &name, json!({}));
    let quota = object("v1", "ResourceQuota", "limits", json!({"spec": {"hard": {"pods": "10"}}}));
    let objects =
        [vec![quota], manifests::application("web", &format!("{name}.localhost")), manifests::writer("data")];
    deploy(soak, &namespace, &objects.concat());
    delete(soak, "", std::slice::from_ref(&namespace));
    if hour % 12 == 3 {
        let pod = format!("/api/v1/namespaces/{name}/pods/data");
        // A kill can also end the command after its last change.
        wait::until("the namespace is back", || {
            wait::check(soak.admin.run(&format!("undo namespace/{name} --yes")), |output| {
                output.status.success() || is_ready(&soak.admin.get(&pod))
            })
        });
        await_state(soak, &pod, is_ready);
        delete(soak, "", &[namespace]);
    }
}

/// Installs an operator, uses its kind under a quota, and removes it.
fn operator(soak: &Soak, hour: usize) {
    let (name, group) = (format!("operator-{hour}"), format!("v{hour}.soak.example"));
    let installed = [vec![manifests::definition(&group)], manifests::operator(&name, &group)].concat();
    create(soak, "", &installed);
    let widget = |n: usize| {
        object(&format!("{group}/v1"), "Widget", &format!("widget-{n}"), json!({"spec": {"size": n}}))
    };
    create(soak, SHOP, &(0..5).map(widget).collect::<Vec<_>>());
    let count = format!("count/widgets.{group}");
    let quota = [object("v1", "ResourceQuota", &name, json!({"spec": {"hard": {&count: "10"}}}))];
    create(soak, SHOP, &quota);
    await_state(soak, &path(SHOP, &quota[0]), |quota| quota["status"]["used"][&count] == "5");
    delete(soak, SHOP, &quota);
    delete(soak, "", &installed);
}

/// A new user reads. Other clients leave in the middle of a watch, of a log and of a handshake.
fn clients(soak: &Soak, hour: usize) {
    let name = format!("user-{hour}");
    let role = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "view"});
    let binding = json!({"roleRef": role, "subjects": [{"kind": "User", "name": name}]});
    let objects = [
        object("rbac.authorization.k8s.io/v1", "RoleBinding", &name, binding),
        object("v1", "ServiceAccount", &name, json!({})),
    ];
    create(soak, SHOP, &objects);
    soak.admin.send("POST", &format!("{}/token", path(SHOP, &objects[1])), &json!({"spec": {}}), &[]);
    assert!(!User::new(&soak.cluster, &name, &[]).list("/api/v1/namespaces/shop/pods").is_empty());
    let streams = [
        "get --raw /api/v1/pods?watch=1",
        "-n shop logs -f --tail=1 ledger",
        "-n shop port-forward deploy/web :8080",
    ];
    // A stream that a kill has ended has printed its error.
    soak.cluster.k_follow(streams[hour % streams.len()]).wait_for(|_| true);
    let call = "-n shop exec ledger -- busybox timeout 3 wget -q -O - http://web/config/greeting";
    soak.cluster.k_until(call, |shown| shown.contains("shop.localhost"));
    let mut connection = TcpStream::connect(("127.0.0.1", soak.cluster.port)).expect("the balancer listens");
    connection.write_all(&[0x16, 3, 1]).expect("the beginning of a handshake");
    delete(soak, SHOP, &objects);
}

/// A machine of an autoscaled group registers, and is removed before it starts.
fn node(soak: &Soak, hour: usize) {
    let node = [object("v1", "Node", &format!("spot-{hour}"), json!({"spec": {"unschedulable": true}}))];
    create(soak, "", &node);
    await_state(soak, &path("", &node[0]), |node| node["spec"]["podCIDR"].is_string());
    delete(soak, "", &node);
}

fn backups(soak: &Soak, hour: usize) {
    let commands = [
        "admin snapshot save",
        "volume backup -n shop ledger",
        "logs -n shop --limit 10 1999",
        "history -n shop deploy/web",
        "volume data -n shop ledger",
        "volume verify -n shop",
    ];
    run_until_success(soak, commands[hour % commands.len()]);
}

/// Asks for verdicts and predictions.
fn questions(soak: &Soak, hour: usize) {
    let rehearsal =
        format!("rehearse -- {} -n shop scale deploy/web --replicas=3", tools::kubectl().display());
    let commands = ["why -A", "why -n shop deploy/web", "why --if-drained node/node-2", "status"];
    run_until_success(soak, if hour % 12 == 7 { &rehearsal } else { commands[hour % commands.len()] });
}

fn run_until_success(soak: &Soak, command: &str) {
    wait::until(command, || {
        let output = soak.admin.run(command);
        if output.status.success() { Ok(()) } else { Err(text(&output)) }
    });
}

/// Changes the file of a Job in the manifests directory every other hour, which replaces the Job.
fn manifest(soak: &Soak, hour: usize) {
    if hour % 2 == 1 {
        return;
    }
    let mut job = manifests::job("migration", BUSYBOX, &format!("echo {hour}"));
    job["metadata"]["annotations"] = json!({"hour": hour.to_string()});
    std::fs::write(soak.manifests.path().join("migration.json"), job.to_string()).expect("a file");
    await_state(soak, &path("default", &job), |found| {
        found["metadata"]["annotations"]["hour"] == job["metadata"]["annotations"]["hour"]
            && found["status"]["succeeded"] == 1
    });
}

/// Events expire after a real hour, which is the length of the whole test.
pub fn delete_events(soak: &Soak) {
    for namespace in soak.admin.list("/api/v1/namespaces") {
        let events = format!(
            "{}/events",
            path("", &object("v1", "Namespace", faults::api::text(&namespace, "/metadata/name"), json!({})))
        );
        soak.admin.send("DELETE", &events, &Value::Null, &[404]);
    }
}

/// Creates what nothing removes, and returns clients whose connections stay open.
pub fn leak(soak: &Soak, day: usize) -> Vec<User> {
    let name = format!("{LEAKED}-{day}");
    let noise = |_| format!("{:032x}", rand::random::<u128>());
    let large = |n| {
        object(
            "v1",
            "Secret",
            &format!("large-{n}"),
            json!({"stringData": {"noise": (0..4000).map(noise).collect::<String>()}}),
        )
    };
    let objects = [
        manifests::application("web", &format!("{name}.localhost")),
        // Only claims are mounted on the node. One a day would be close to the tolerance.
        ["first", "second", "third"].map(manifests::writer).concat(),
        (0..30).map(large).collect(),
    ];
    deploy(soak, &object("v1", "Namespace", &name, json!({})), &objects.concat());
    create(soak, "", &[manifests::definition(&format!("{name}.soak.example"))]);
    create(soak, "", &manifests::operator(&name, &format!("{name}.soak.example")));
    let connect = |_| {
        let user = User::new(&soak.cluster, &name, &[]);
        user.get("/version");
        user
    };
    (0..12).map(connect).collect()
}
