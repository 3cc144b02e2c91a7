//! Members of several releases.

use store::{OpenError, Store, Version};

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
async fn broadcasts_stay_supported_after_a_restart_while_a_member_is_down() {
    let mut cluster = Cluster::of(3).await;
    until("the support of both peers is stored", async || {
        let stored = std::fs::read_to_string(cluster.data_dir(0).join("peers.json")).ok()?;
        (stored.matches("acceptedBroadcasts").count() == 2).then_some(())
    })
    .await;
    cluster.kill(2).await;
    cluster.kill(0).await;
    cluster.open(0).await;
    cluster.leader().await;
    linearizable(cluster.store(0)).await;
    assert!(cluster.store(0).broadcasts().are_supported());
    assert!(!cluster.store(0).broadcasts().send("m".into()).await, "a member is down");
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
    for release in ["0.4.0", "0.3.0", "0.2.0"] {
        cluster.kill(0).await;
        cluster.releases = vec![release];
        cluster.open(0).await;
        apply(cluster.store(0), create(&format!("/{release}"), "v")).await.expect("written");
    }
    cluster.shutdown().await;
}
