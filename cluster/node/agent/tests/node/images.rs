//! Images of pods: image volumes, and the errors when an image is missing.

use runtime::{ImageError, Removal};
use serde_json::{Value, json};

use crate::support::{Node, busybox_archive, shell};

#[tokio::test(flavor = "multi_thread")]
async fn image_volumes_are_pulled_only_if_mounted() {
    let node = Node::start("image-volume").await;
    let volume = |name: &str, image: &str| json!({"name": name, "image": {"reference": image, "pullPolicy": "IfNotPresent"}});
    let mut main = shell("a", "sleep 1000");
    main["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}, {"name": "v", "mountPath": "/one", "subPath": "bin/busybox"}]);
    let volumes = json!([volume("v", "busybox"), volume("unused", "127.0.0.1:1/no/such")]);
    let pod = node.ready(&node.bind("p", json!({"containers": [main], "volumes": volumes}))).await;
    let seen = node.exec(&pod, "ls /v; test -f /one && echo file; touch /v/x").await;
    assert!(seen.starts_with("bin\nfile\n") && seen.contains("Read-only file system"), "{seen}");
}

/// Adds an image that garbage collection may remove, because a later import has taken its name. Returns its ID.
pub async fn add_unpinned(node: &Node, ballast: usize) -> String {
    node.import("replaced", ballast).await;
    let id = node.runtime.as_ref().unwrap().image("replaced").unwrap().id;
    node.import("replaced", 1).await;
    id
}

#[tokio::test(flavor = "multi_thread")]
async fn pods_use_the_archives_of_the_node_from_its_start() {
    let mut node = Node::start("archives").await;
    let dir = node.dir.join("agent/images");
    std::fs::create_dir(&dir).unwrap();
    std::fs::write(dir.join("report.tar"), busybox_archive("report", 3)).unwrap();
    node.restart().await;
    let mut main = shell("a", "sleep 1000");
    (main["image"], main["imagePullPolicy"]) = (json!("report"), json!("Never"));
    node.ready(&node.bind("report", json!({"containers": [main]}))).await;
    assert!(node.runtime.as_ref().unwrap().is_pinned("report"));
}

#[tokio::test(flavor = "multi_thread")]
async fn reasons_of_failed_pulls() {
    let node = Node::start("no-image").await;
    let waiting = |p: &Value| p["status"]["containerStatuses"][0]["state"]["waiting"].clone();
    let absent =
        json!([{"name": "v", "image": {"reference": "127.0.0.1:1/no/such", "pullPolicy": "Always"}}]);
    let mut with_volume = shell("a", "");
    with_volume["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
    let mut never = shell("a", "");
    (never["image"], never["imagePullPolicy"]) = (json!("no/such"), json!("Never"));
    let mut misnamed = shell("a", "");
    misnamed["image"] = json!("No Name");
    node.import("127.0.0.1:1/imported", 0).await;
    let mut always = shell("a", "");
    (always["image"], always["imagePullPolicy"]) = (json!("127.0.0.1:1/imported"), json!("Always"));
    for (name, container, reason, message) in [
        ("always", always, "ErrImagePull", "The image is on this node"),
        ("volume", with_volume, "ErrImagePull", "unreachable"),
        (
            "never",
            never,
            "ErrImageNeverPull",
            "Container image \"no/such\" is not present with pull policy of Never",
        ),
        (
            "misnamed",
            misnamed,
            "InvalidImageName",
            "couldn't parse image name \"No Name\": invalid reference format",
        ),
    ] {
        let path = node.bind(name, json!({"containers": [container], "volumes": absent}));
        let is_waiting = |p: Option<&Value>| p.is_some_and(|p| waiting(p)["reason"] == reason);
        let pod = node.api.wait(&path, is_waiting).await.unwrap();
        let text = waiting(&pod)["message"].as_str().unwrap_or_default().to_owned();
        assert!(text.contains(message), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn images_needed_by_pods_are_kept_while_nothing_runs() {
    let mut node = Node::start("needed").await;
    let path = "127.0.0.1:1/no/such";
    let pulls = "Always";
    let mut waits = shell("a", "sleep 1000");
    (waits["image"], waits["imagePullPolicy"]) = (json!(path), json!(pulls));
    node.ready(&node.bind("runs", json!({"containers": [shell("a", "sleep 1000")]}))).await;
    node.bind("waits", json!({"containers": [waits]}));
    // All containers are removed, and the restarted agent has no list of pods yet.
    node.api.set_down(true);
    node.reboot().await;
    let pods = node.pod_images.clone().unwrap();
    let unknown = pods.needed().await.unwrap_err().to_string();
    assert!(unknown.contains("pods of this node are not known yet"), "{unknown}");
    node.api.set_down(false);
    let needed = pods.needed().await.unwrap();
    assert!(needed.keys().eq([path, "busybox"]), "{needed:?}");
    // Without servers the last known list of pods applies.
    node.api.set_down(true);
    assert_eq!(pods.needed().await.unwrap(), needed);
    let runtime = node.runtime.clone().unwrap();
    let image = runtime.image("busybox").unwrap();
    for name in ["busybox", "docker.io/library/busybox:latest", &image.id, &image.id[7..20]] {
        let refused = runtime.remove_image(name, Removal::Unneeded(&needed)).await.unwrap_err();
        assert!(matches!(refused, ImageError::InUse { .. }), "{name}: {refused}");
    }
    node.api.set_down(false);
}
