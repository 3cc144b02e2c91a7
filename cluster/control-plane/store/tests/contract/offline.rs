//! Snapshots of running clusters, clusters created from snapshots, and recovery after a lost quorum.

use std::path::{Path, PathBuf};

use crate::common::{Cluster, apply, create, data, delete, linearizable, put, until, write};
use futures::StreamExt;
use store::files::offline::{self, MIN_SKIPPED_REVISIONS};
use store::{Consistency, MemberId, OpenError, Store, StoreConfig, WatchError, WatchRequest};

fn now_ms() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    now.expect("after 1970").as_millis() as u64
}

async fn save(store: &Store, path: &Path) {
    let mut chunks = store.snapshot().await.expect("a snapshot");
    let mut bytes = Vec::new();
    while let Some(chunk) = chunks.next().await {
        bytes.extend_from_slice(&chunk.expect("a chunk"));
    }
    std::fs::write(path, bytes).expect("written");
}

/// Returns the configuration of a member with another ID and directory, on the cluster's network.
fn restored_config(cluster: &Cluster, id: MemberId, data_dir: PathBuf) -> StoreConfig {
    let addr = crate::common::free_port();
    let advertise = addr.to_string();
    StoreConfig { id, data_dir, peer_listen: addr, peer_advertise: advertise, ..cluster.config(0) }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_cluster_continues_at_a_higher_revision() {
    let cluster = Cluster::of(3).await;
    for index in 0..300 {
        apply(cluster.store(0), create(&format!("/k/{index}"), "v")).await.expect("written");
    }
    apply(cluster.store(0), delete("/k/7")).await.expect("deleted");
    let file = cluster.dir.path().join("saved.snap");
    save(cluster.store(1), &file).await;
    let seen = apply(cluster.store(0), write(put("/k/1", "later"))).await.expect("written").revision;
    let summary = offline::verify(&file).expect("whole");
    assert_eq!((summary.revision, summary.objects, summary.voters), (301, 299, vec![1, 2, 3]));
    let into = cluster.dir.path().join("restored");
    let restored = offline::restore(&file, &into, 77, now_ms()).expect("restored");
    assert!(restored.revision > seen + MIN_SKIPPED_REVISIONS / 2, "{}", restored.revision);
    let again = offline::restore(&file, &into, 78, now_ms()).expect_err("the directory is in use");
    assert!(matches!(again, OpenError::Unusable { .. }), "{again}");
    let store = Store::open(restored_config(&cluster, 77, into)).await.expect("opens");
    store.init_cluster().await.expect("it is a cluster already");
    let view = linearizable(&store).await;
    assert_eq!((view.count("/k/"), data(&view, "/k/1").as_deref()), (299, Some("v")));
    let stale = WatchRequest { prefix: "/".to_owned(), from: seen, field: None };
    let error = store.watch(stale).map(drop).expect_err("later writes of the old cluster are missing");
    assert!(matches!(error, WatchError::Compacted(range) if range.oldest == restored.revision));
    assert!(store.view_at(301).is_err());
    let next = apply(&store, create("/k/new", "v")).await.expect("written").revision;
    assert_eq!(next, restored.revision + 1);
    until("it knows its address", async || {
        store.members().await.ok()?.iter().find(|m| m.id == 77 && !m.addr.is_empty()).map(drop)
    })
    .await;
    store.kill().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_revision_rises_when_an_older_backup_is_restored_again() {
    let mut cluster = Cluster::of(1).await;
    let [a, b] = ["a.snap", "b.snap"].map(|name| cluster.dir.path().join(name));
    let mut newest = apply(cluster.store(0), create("/k", "v")).await.expect("written").revision;
    save(cluster.store(0), &a).await;
    for file in [&a, &b, &a] {
        save(cluster.store(0), &b).await;
        cluster.kill(0).await;
        std::fs::remove_dir_all(cluster.data_dir(0)).expect("removed");
        let restored = offline::restore(file, &cluster.data_dir(0), 1, now_ms()).expect("restored");
        assert!(restored.revision > newest, "{} after {newest}", restored.revision);
        cluster.open(0).await;
        newest = apply(cluster.store(0), write(put("/k", "v"))).await.expect("written").revision;
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_cluster_restarts_and_accepts_members() {
    let mut cluster = Cluster::of(1).await;
    apply(cluster.store(0), create("/k/a", "v")).await.expect("written");
    let file = cluster.dir.path().join("saved.snap");
    save(cluster.store(0), &file).await;
    cluster.kill(0).await;
    std::fs::remove_dir_all(cluster.data_dir(0)).expect("removed");
    offline::restore(&file, &cluster.data_dir(0), 1, now_ms()).expect("restored");
    cluster.open(0).await;
    apply(cluster.store(0), create("/k/b", "v")).await.expect("written");
    cluster.kill(0).await;
    cluster.open(0).await;
    let mut cluster = cluster.grown(0).await;
    cluster.addrs.push(crate::common::free_port());
    cluster.stores.push(None);
    cluster.open(1).await;
    cluster.store(0).add_member(2, cluster.addrs[1].to_string()).await.expect("joins");
    assert_eq!(linearizable(cluster.store(1)).await.count("/k/"), 2);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_snapshot_is_detected() {
    let cluster = Cluster::of(1).await;
    apply(cluster.store(0), create("/k/a", "v")).await.expect("written");
    let file = cluster.dir.path().join("saved.snap");
    save(cluster.store(0), &file).await;
    let whole = std::fs::read(&file).expect("read");
    let mut longer = whole.clone();
    longer.push(0);
    let mut flipped = whole.clone();
    flipped[whole.len() / 2] ^= 1;
    let cases = [("cut", whole[..whole.len() - 1].to_vec()), ("flipped", flipped), ("longer", longer)];
    for (name, bytes) in cases {
        std::fs::write(&file, bytes).expect("written");
        let error = offline::verify(&file).expect_err(name);
        assert!(error.to_string().contains("saved.snap"), "{name}: {error}");
        assert!(name != "cut" || error.to_string().contains("truncated"), "{error}");
        offline::restore(&file, &cluster.dir.path().join("x"), 2, 0).expect_err(name);
    }
    assert!(!cluster.dir.path().join("x").exists(), "nothing is left of it");
    cluster.shutdown().await;
}

/// The process ended after it had renamed the old directory.
#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_recovery_is_completed() {
    let mut cluster = Cluster::of(1).await;
    apply(cluster.store(0), create("/k", "v")).await.expect("written");
    cluster.kill(0).await;
    let dir = cluster.data_dir(0);
    let stopped = offline::inspect(&dir).expect("readable");
    offline::recover(stopped, 55, now_ms()).expect("done");
    std::fs::rename(&dir, dir.with_extension("recovered")).expect("renamed");
    let config = restored_config(&cluster, 55, dir.clone());
    let error = Store::open(config.clone()).await.err().expect("an empty store must not take its place");
    assert!(error.to_string().contains("repeat `trireme admin recover`"), "{error}");
    assert_eq!(offline::inspect(&dir).expect("completed").replica.id, 55);
    let store = Store::open(config).await.expect("opens");
    assert!(linearizable(&store).await.get("/k").is_some());
    store.kill().await;
    cluster.shutdown().await;
}

/// Two of three members are lost: the cluster is recovered from the third.
#[tokio::test(flavor = "multi_thread")]
async fn a_lost_quorum_is_recovered_from_the_newest_log() {
    let mut cluster = Cluster::of(3).await;
    for index in 0..20 {
        apply(cluster.store(0), create(&format!("/k/{index}"), "v")).await.expect("written");
    }
    let leader = cluster.leader().await;
    let late = cluster.follower().await;
    cluster.kill(late).await;
    let last = apply(cluster.store(leader), create("/k/last", "v")).await.expect("two are enough").revision;
    let error = offline::inspect(&cluster.data_dir(leader)).map(drop).expect_err("it runs");
    assert!(matches!(error, OpenError::Locked { .. }), "{error}");
    for index in (0..3).filter(|index| *index != late) {
        cluster.kill(index).await;
    }
    let other = (0..3).find(|index| *index != late && *index != leader).expect("another");
    std::fs::remove_dir_all(cluster.data_dir(other)).expect("lost");
    let mut stopped: Vec<_> = [late, leader]
        .map(|i| offline::inspect(&cluster.data_dir(i)).expect("readable"))
        .into_iter()
        .collect();
    let replicas: Vec<_> = stopped.iter().map(|stopped| stopped.replica.clone()).collect();
    let plan = offline::plan(&replicas).expect("a plan");
    assert_eq!((plan.newest, plan.may_lose), (1, false), "two of three: {replicas:?}");
    let before = std::fs::read_dir(cluster.data_dir(late).join("wal")).expect("a directory").count();
    let (kept, summary) = offline::recover(stopped.swap_remove(1), 55, now_ms()).expect("done");
    assert!(kept.join("member").exists(), "what was there is kept");
    assert!(summary.revision > last + MIN_SKIPPED_REVISIONS, "the directories may be old copies");
    drop(stopped);
    assert_eq!(std::fs::read_dir(cluster.data_dir(late).join("wal")).expect("a directory").count(), before);
    let store = Store::open(restored_config(&cluster, 55, cluster.data_dir(leader))).await.expect("opens");
    let view = linearizable(&store).await;
    assert_eq!((view.count("/k/"), view.revision()), (21, summary.revision));
    // A returning member of the old cluster is alone and cannot join.
    cluster.open(late).await;
    apply(&store, create("/k/after", "v")).await.expect("written");
    let old = cluster.store(late).view(Consistency::Local).await.expect("a view");
    assert!(old.get("/k/after").is_none());
    cluster.kill(late).await;
    std::fs::remove_dir_all(cluster.data_dir(late)).expect("removed");
    cluster.open(late).await;
    store.add_member(late as MemberId + 1, cluster.addrs[late].to_string()).await.expect("joins again");
    assert_eq!(linearizable(cluster.store(late)).await.count("/k/"), 22);
    store.kill().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_skips_revisions_that_a_missing_quorum_may_have_written() {
    let mut cluster = Cluster::of(3).await;
    let last = apply(cluster.store(0), create("/k/a", "v")).await.expect("written").revision;
    for index in 0..3 {
        cluster.kill(index).await;
    }
    let stopped = offline::inspect(&cluster.data_dir(2)).expect("readable");
    let plan = offline::plan(std::slice::from_ref(&stopped.replica)).expect("a plan");
    assert!(plan.may_lose && plan.missing == [1, 2].into());
    let (_, summary) = offline::recover(stopped, 55, now_ms()).expect("done");
    assert!(summary.revision >= last + MIN_SKIPPED_REVISIONS && summary.oldest == summary.revision);
    let store = Store::open(restored_config(&cluster, 55, cluster.data_dir(2))).await.expect("opens");
    assert_eq!(linearizable(&store).await.count("/k/"), 1);
    store.kill().await;
    cluster.shutdown().await;
}
