//! Members of several releases.

use std::time::{Duration, Instant};

use store::{OpenError, Store, UnknownReason, Version, VersionError};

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
    cluster.timings.version_raise = Duration::ZERO;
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
async fn a_single_member_raises_the_version_of_an_upgraded_cluster_after_a_delay() {
    let mut cluster = Cluster::empty();
    cluster.releases = vec!["7.2.0"];
    let mut cluster = cluster.grown(1).await;
    until_version(&cluster, version(7, 2)).await;
    cluster.kill(0).await;
    cluster.timings.version_raise = Duration::from_secs(2);
    cluster.releases[0] = "7.3.0";
    let upgraded = Instant::now();
    cluster.open(0).await;
    until_version(&cluster, version(7, 3)).await;
    assert!(upgraded.elapsed() >= cluster.timings.version_raise);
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
async fn members_go_back_after_the_version_was_lowered() {
    let mut cluster = Cluster::empty();
    cluster.timings.version_raise = Duration::ZERO;
    // The snapshots have the higher version.
    cluster.limits.snapshot_entries = 20;
    cluster.releases = vec!["7.3.0"; 3];
    let mut cluster = cluster.grown(3).await;
    until_version(&cluster, version(7, 3)).await;
    for index in 0..50 {
        apply(cluster.store(0), create(&format!("/{index}"), "v")).await.expect("written");
    }

    cluster.kill(2).await;
    cluster.leader_without(2).await;
    let error = cluster.store(0).lower_cluster_version().await.expect_err("a member is down");
    let down = cluster.addrs[2].to_string();
    assert!(matches!(&error, VersionError::NotRewritten { addresses } if *addresses == [down]), "{error}");
    cluster.open(2).await;

    // As `trireme upgrade --rollback` does, each member lowers it before its restart.
    for index in [1, 2, 0] {
        until("the version is lowered", async || cluster.store(index).lower_cluster_version().await.ok())
            .await;
        assert_eq!(cluster.store(index).status().cluster_version, version(7, 2));
        cluster.kill(index).await;
        cluster.releases[index] = "7.2.0";
        cluster.open(index).await;
        cluster.leader().await;
        assert_eq!(linearizable(cluster.store(index)).await.count("/"), 50);
    }

    for index in 0..3 {
        cluster.kill(index).await;
        cluster.releases[index] = "7.3.0";
        cluster.open(index).await;
        cluster.leader().await;
        if index < 2 {
            cluster.store(index).raise_cluster_version().await.expect_err("a member has 7.2");
        }
    }
    until("the version is raised", async || cluster.store(0).raise_cluster_version().await.ok()).await;
    until_version(&cluster, version(7, 3)).await;
    cluster.shutdown().await;
}
