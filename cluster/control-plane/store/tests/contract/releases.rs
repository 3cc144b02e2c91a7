//! Members of several releases.

use store::{OpenError, Store, UnknownReason, Version};

use crate::common::{Cluster, apply, create, linearizable, until};

fn version(major: u16, minor: u16) -> Version {
    Version { major, minor }
}

async fn until_version(cluster: &Cluster, expected: Version) {
    until("every member knows the version", async || {
        cluster.open_members().all(|store| store.status().cluster_version == expected).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cluster_version_is_the_lowest_release_of_all_members() {
    let mut cluster = Cluster::empty();
    cluster.releases = vec!["7.2.0", "7.3.1+3f2c1a9"];
    let mut cluster = cluster.grown(2).await;
    until_version(&cluster, version(7, 2)).await;
    cluster.kill(0).await;
    cluster.releases[0] = "7.3.0";
    cluster.open(0).await;
    until_version(&cluster, version(7, 3)).await;
    let releases = cluster.store(1).status().releases;
    assert_eq!(releases.values().collect::<Vec<_>>(), ["7.3.0", "7.3.1+3f2c1a9"]);
    // After that, the earlier release cannot read the data.
    cluster.kill(0).await;
    cluster.releases[0] = "7.2.0";
    let opened = Store::open(cluster.config(0)).await;
    match opened {
        Err(OpenError::ClusterVersion { .. }) => {}
        Err(error) => assert!(error.to_string().contains("start release 7.3"), "{error}"),
        Ok(store) => {
            let reason = store.stopped().await.to_string();
            assert!(reason.contains("start release 7.3"), "{reason}");
            store.kill().await;
        }
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_skips_a_release_stops_and_can_go_back() {
    let mut cluster = Cluster::empty();
    cluster.releases = vec!["7.1.0"; 3];
    let mut cluster = cluster.grown(3).await;
    cluster.kill(0).await;
    cluster.releases[0] = "7.3.0";
    cluster.open(0).await;
    let reason = cluster.store(0).stopped().await;
    assert!(
        matches!(reason, UnknownReason::SkippedRelease { .. }),
        "a server would retry after a fault: {reason}"
    );
    assert!(reason.to_string().contains("Upgrade all servers and nodes to 7.2 first"), "{reason}");
    cluster.kill(0).await;
    let leader = cluster.leader().await;
    apply(cluster.store(leader), create("/a", "v")).await.expect("the others go on");
    cluster.releases[0] = "7.1.0";
    cluster.open(0).await;
    assert_eq!(linearizable(cluster.store(0)).await.count("/"), 1);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_cluster_may_skip_a_release_and_refuses_a_member_that_was_left_out() {
    let mut cluster = Cluster::empty();
    cluster.releases = vec!["7.1.0"; 3];
    let mut cluster = cluster.grown(3).await;
    for index in 0..3 {
        cluster.kill(index).await;
    }
    cluster.releases = vec!["7.3.0", "7.3.0", "7.1.0"];
    cluster.open(0).await;
    cluster.open(1).await;
    let leader = cluster.leader().await;
    cluster.open(2).await;
    until("the leader has found the old member", async || {
        cluster.store(leader).status().releases.values().any(|release| release == "7.1.0").then_some(())
    })
    .await;
    apply(cluster.store(leader), create("/a", "v")).await.expect("the upgraded members go on");
    assert!(!cluster.store(leader).broadcasts().send("m".into()).await, "the old member is refused");
    cluster.kill(2).await;
    cluster.releases[2] = "7.3.0";
    cluster.open(2).await;
    assert_eq!(linearizable(cluster.store(2)).await.count("/"), 1);
    cluster.shutdown().await;
}

/// No other member connects after it has applied its membership.
#[tokio::test(flavor = "multi_thread")]
async fn a_single_member_raises_the_version() {
    let mut cluster = Cluster::empty();
    cluster.releases = vec!["7.2.0"];
    let mut cluster = cluster.grown(1).await;
    until_version(&cluster, version(7, 2)).await;
    cluster.kill(0).await;
    cluster.releases[0] = "7.3.0";
    cluster.open(0).await;
    until_version(&cluster, version(7, 3)).await;
    cluster.shutdown().await;
}

/// The entry would stop every member that cannot decode it, again at each start.
#[cfg(debug_assertions)]
#[tokio::test(flavor = "multi_thread")]
async fn a_proposal_that_the_leader_cannot_decode_never_enters_the_log() {
    use store::{Rejection, WriteError};
    let cluster = Cluster::of(3).await;
    let follower = cluster.follower().await;
    for store in [cluster.store(follower), cluster.store(cluster.leader().await)] {
        let unknown = (0..8).map(|_| store.propose_encoded(vec![99, 1, 2, 3]));
        let known = (0..8).map(|n| apply(store, create(&format!("/{}/{n}", store.status().id), "v")));
        let (unknown, known) =
            futures::future::join(futures::future::join_all(unknown), futures::future::join_all(known)).await;
        for outcome in unknown {
            let error = outcome.expect_err("no leader knows it");
            assert!(matches!(error, WriteError::Rejected(Rejection::Invalid { .. })), "{error}");
        }
        known.into_iter().for_each(|outcome| drop(outcome.expect("written")));
    }
    assert_eq!(linearizable(cluster.store(follower)).await.count("/"), 16);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_of_this_release_can_go_back_to_the_previous_one() {
    let mut cluster = Cluster::empty();
    cluster.releases = vec![env!("CARGO_PKG_VERSION")];
    let mut cluster = cluster.grown(1).await;
    until("the version is raised", async || {
        (cluster.store(0).status().cluster_version > Version::FIRST).then_some(())
    })
    .await;
    cluster.kill(0).await;
    cluster.releases = vec!["0.5.0"];
    cluster.open(0).await;
    apply(cluster.store(0), create("/a", "v")).await.expect("written");
    cluster.shutdown().await;
}
