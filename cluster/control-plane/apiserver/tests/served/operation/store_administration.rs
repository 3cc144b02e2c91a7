//! Administration of the store: members and snapshots.

use std::time::{Duration, Instant};

use crate::support::Cluster;
use crate::support::replica::start_three_replicas;
use http::Method;
use serde_json::json;

const MEMBERS: &str = "/trireme/v1/members";

#[tokio::test(flavor = "multi_thread")]
async fn unsafe_membership_changes_are_rejected() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let status = admin.get(MEMBERS).await.expect(200);
    let own_member = status["members"][0].clone();
    assert_eq!(
        (&own_member["voter"], &own_member["leader"], &own_member["behind"]),
        (&json!(true), &json!(true), &json!(0)),
        "{status}"
    );
    assert_eq!(status["problem"], json!(null));
    let own = format!("{MEMBERS}/{}", own_member["id"]);
    let refused = admin.delete(&own).await.expect(422);
    assert!(refused["message"].to_string().contains("the last voter"), "{refused}");
    let refused = admin.post(&format!("{MEMBERS}/99/promote"), &json!({})).await.expect(422);
    assert!(refused["message"].to_string().contains("add it first"), "{refused}");
    admin.post(&format!("{own}/lead"), &json!({})).await.expect(200);
    let refused = admin.post(&format!("{MEMBERS}/99/lead"), &json!({})).await.expect(422);
    assert!(refused["message"].to_string().contains("is not a voter"), "{refused}");
    admin.post(&format!("{MEMBERS}/x/promote"), &json!({})).await.expect(400);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_reply_to_a_transfer_names_the_new_leader() {
    let dir = tempfile::tempdir().unwrap();
    let servers = start_three_replicas(dir.path()).await;
    let mut transfers = 0;
    let mut outdated = Vec::new();
    let deadline = Instant::now() + Duration::from_secs(120);
    for member in ["2", "3", "any", "1", "3", "2", "any", "1"].into_iter().cycle() {
        let reply = servers[0].admin().post(&format!("{MEMBERS}/{member}/lead"), &json!({})).await;
        assert!(Instant::now() < deadline, "only {transfers} transfers succeeded: {}", reply.text);
        // On a busy machine, a member can lose its election.
        if reply.code != 200 {
            continue;
        }
        let leader = reply.body["leader"].as_u64();
        if leader.is_none() || member.parse().is_ok_and(|id| Some(id) != leader) {
            outdated.push(reply.text);
        }
        transfers += 1;
        if transfers == 100 {
            break;
        }
    }
    // Another election can follow a transfer at once, too.
    assert!(outdated.len() <= 3, "{outdated:#?}");
    for server in servers {
        server.api.shutdown().await;
        server.store.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshots_are_complete() {
    let cluster = Cluster::start().await;
    let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "kept"}});
    cluster.admin().post("/api/v1/namespaces/default/configmaps", &object).await.expect(201);
    let request = http::Request::get("/trireme/v1/snapshot").body(http_body_util::Full::default()).unwrap();
    let response = cluster.admin().send(request).await;
    assert_eq!(response.status(), 200);
    let body = http_body_util::BodyExt::collect(response.into_body()).await.unwrap().to_bytes();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("saved");
    std::fs::write(&file, &body).unwrap();
    let summary = store::files::offline::verify(&file).unwrap();
    assert!(summary.objects > 1 && summary.voters.len() == 1, "{summary:?}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn store_administration_requires_admin_permissions() {
    let cluster = Cluster::start().await;
    let user = cluster.user("alice", &["system:authenticated"]);
    for (method, path) in [
        (Method::GET, MEMBERS),
        (Method::POST, MEMBERS),
        (Method::DELETE, "/trireme/v1/members/1"),
        (Method::POST, "/trireme/v1/members/1/lead"),
        (Method::POST, "/trireme/v1/cluster-version/lower"),
        (Method::POST, "/trireme/v1/cluster-version/raise"),
        (Method::GET, "/trireme/v1/snapshot"),
    ] {
        user.request(method, path, &[], "{}").await.expect(403);
    }
    cluster.stop().await;
}
