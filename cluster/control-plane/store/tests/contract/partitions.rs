//! Network partitions: no wrong results during the partition, and full recovery after it.

use std::sync::Arc;
use std::time::Duration;

use crate::common::net::MemNet;
use crate::common::{Cluster, DEADLINE, apply, create, data, linearizable, put, until, write};
use futures::StreamExt;
use store::{Consistency, Rejection, WatchEnd, WatchError, WatchItem, WatchRequest, WatchStream, WriteError};

async fn cluster_on(net: &Arc<MemNet>) -> Cluster {
    let mut cluster = Cluster::empty();
    cluster.net = Some(net.clone());
    cluster.timings.write = Duration::from_millis(700);
    cluster.timings.read = Duration::from_millis(700);
    cluster.grown(3).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_isolated_leader_acknowledges_and_serves_nothing() {
    let net = MemNet::new();
    let cluster = cluster_on(&net).await;
    let old = cluster.leader().await;
    apply(cluster.store(old), create("/before", "1")).await.expect("written");
    net.isolate(old as u64 + 1, 3);
    // The write is appended to the log of the old leader, which cannot commit it.
    let error = apply(cluster.store(old), create("/lost", "1")).await.expect_err("no quorum");
    assert!(
        matches!(error, WriteError::Unknown(_) | WriteError::Rejected(Rejection::NoQuorum { .. })),
        "{error}"
    );
    cluster.store(old).view(Consistency::Linearizable).await.expect_err("no quorum");
    let new = cluster.leader_without(old).await;
    apply(cluster.store(new), write(put("/before", "2"))).await.expect("the majority continues");
    // After some time the old leader rejects writes immediately, without appending them.
    until("the old leader knows", async || {
        let refused = cluster.store(old).propose(create("/refused", "1")).await;
        matches!(refused, Err(WriteError::Rejected(Rejection::NoQuorum { .. }))).then_some(())
    })
    .await;
    net.heal();
    until("one leader again", async || {
        let leader = cluster.store(new).status().leader?;
        (cluster.store(old).status().leader == Some(leader)).then_some(())
    })
    .await;
    let view = linearizable(cluster.store(old)).await;
    assert_eq!(data(&view, "/before").as_deref(), Some("2"));
    assert!(view.get("/refused").is_none(), "surely not applied means that");
    for store in cluster.open_members() {
        let same = linearizable(store).await;
        assert_eq!((same.revision(), same.count("")), (view.revision(), view.count("")));
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_returning_follower_does_not_disturb_the_leader() {
    let net = MemNet::new();
    let cluster = cluster_on(&net).await;
    let leader = cluster.leader().await;
    let away = cluster.follower().await;
    let term = cluster.store(leader).status().term;
    net.isolate(away as u64 + 1, 3);
    // Long enough for several elections, which the pre-vote prevents.
    cluster.store(away).view(Consistency::Linearizable).await.expect_err("cut off");
    cluster.store(away).view(Consistency::Linearizable).await.expect_err("cut off");
    for index in 0..20 {
        apply(cluster.store(leader), create(&format!("/k/{index}"), "v")).await.expect("written");
    }
    net.heal();
    assert_eq!(linearizable(cluster.store(away)).await.count("/k/"), 20);
    let status = cluster.store(away).status();
    assert_eq!((status.leader, status.term), (Some(leader as u64 + 1), term), "the leader stayed");
    cluster.shutdown().await;
}

/// A write that a follower forwarded is retried internally when the leader is lost, and applied once.
#[tokio::test(flavor = "multi_thread")]
async fn a_pending_write_survives_a_leader_change() {
    let net = MemNet::new();
    let mut cluster = Cluster::empty();
    cluster.net = Some(net.clone());
    let cluster = cluster.grown(3).await;
    let old = cluster.leader().await;
    let follower = cluster.follower().await;
    net.isolate(old as u64 + 1, 3);
    let writes = (0..20).map(|index| apply(cluster.store(follower), create(&format!("/k/{index}"), "v")));
    for result in futures::future::join_all(writes).await {
        // A second execution would fail, because the first one created the object.
        result.expect("written once");
    }
    net.heal();
    until("the old leader follows", async || {
        (cluster.store(old).status().leader != Some(old as u64 + 1)).then_some(())
    })
    .await;
    let view = linearizable(cluster.store(old)).await;
    assert_eq!((view.count("/k/"), view.revision()), (20, 20));
    cluster.shutdown().await;
}

/// Heartbeats of a leader that receives nothing still arrive, and a leader that cannot send still receives
/// everything. Both must be replaced and step down.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_cut_off_in_one_direction_is_replaced() {
    for deaf in [true, false] {
        let net = MemNet::new();
        let cluster = cluster_on(&net).await;
        let old = cluster.leader().await;
        let leader = old as u64 + 1;
        for other in (1..=3).filter(|other| *other != leader) {
            let (from, to) = if deaf { (other, leader) } else { (leader, other) };
            net.cut(from, to);
        }
        let new = cluster.leader_without(old).await;
        until("the majority continues", async || {
            apply(cluster.store(new), write(put("/k", "v"))).await.ok().map(drop)
        })
        .await;
        let mut leadership = cluster.store(old).leadership();
        let stepped_down = leadership.wait_for(|now| !now.is_self);
        tokio::time::timeout(DEADLINE, stepped_down).await.expect("it reports no leadership").expect("open");
        assert!(cluster.store(old).view(Consistency::Linearizable).await.is_err(), "deaf: {deaf}");
        net.heal();
        let view = linearizable(cluster.store(old)).await;
        assert_eq!(data(&view, "/k").as_deref(), Some("v"));
        cluster.shutdown().await;
    }
}

/// Returns the next item that is not a progress notification.
async fn next(watch: &mut WatchStream) -> Result<u64, WatchEnd> {
    let next = async {
        loop {
            match watch.next().await.expect("an item")? {
                WatchItem::Event(event) => return Ok(event.revision),
                WatchItem::Progress(_) => {}
            }
        }
    };
    tokio::time::timeout(DEADLINE, next).await.expect("a watch is never open and silent")
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_end_without_a_quorum_but_survive_an_election() {
    let net = MemNet::new();
    let cluster = cluster_on(&net).await;
    let all = || WatchRequest { prefix: "/".to_owned(), ..WatchRequest::default() };
    let old = cluster.leader().await;
    let away = cluster.follower().await;
    let mut watches: Vec<WatchStream> =
        cluster.open_members().map(|store| store.watch(all()).expect("accepted")).collect();
    let mut own = cluster.store(away).follow(all()).expect("accepted");
    cluster.store(old).transfer_leadership().await.expect("transferred");
    let leader = cluster.leader().await;
    let first = apply(cluster.store(leader), create("/1", "v")).await.expect("written").revision;
    for watch in &mut watches {
        assert_eq!(next(watch).await, Ok(first), "an election ends no watch");
    }
    // Isolates a follower or the leader: the same rules apply.
    net.isolate(away as u64 + 1, 3);
    assert_eq!(next(&mut watches[away]).await, Err(WatchEnd::NoQuorum));
    let store = cluster.store(away);
    assert!(matches!(store.watch(all()), Err(WatchError::NoQuorum { .. })));
    assert!(store.check_contact().is_err());
    let leader = cluster.leader_without(away).await;
    let second = until("the majority continues", async || {
        apply(cluster.store(leader), write(put("/2", "v"))).await.ok().map(|applied| applied.revision)
    })
    .await;
    for (_, watch) in watches.iter_mut().enumerate().filter(|(index, _)| *index != away) {
        assert_eq!(next(watch).await, Ok(second));
    }
    net.heal();
    let mut resumed =
        until("it accepts watches again", async || store.watch(WatchRequest { from: first, ..all() }).ok())
            .await;
    assert_eq!(next(&mut resumed).await, Ok(second));
    assert!(store.check_contact().is_ok());
    assert_eq!((next(&mut own).await, next(&mut own).await), (Ok(first), Ok(second)));
    cluster.shutdown().await;
}

/// The follower's own connections work, so its health checks succeed.
#[tokio::test(flavor = "multi_thread")]
async fn watches_end_on_a_follower_whose_peer_port_is_closed() {
    let net = MemNet::new();
    let cluster = cluster_on(&net).await;
    let all = || WatchRequest { prefix: "/".to_owned(), ..WatchRequest::default() };
    let follower = cluster.follower().await;
    let store = cluster.store(follower);
    let mut watch = store.watch(all()).expect("accepted");
    net.close_port(follower as u64 + 1);
    assert_eq!(next(&mut watch).await, Err(WatchEnd::NoQuorum));
    assert!(store.check_contact().is_err());
    let other = cluster.store((follower + 1) % 3);
    let written = until("a write", async || apply(other, write(put("/k", "v"))).await.ok()).await;
    net.heal();
    let from = written.revision - 1;
    let mut resumed =
        until("it accepts watches", async || store.watch(WatchRequest { from, ..all() }).ok()).await;
    assert_eq!(next(&mut resumed).await, Ok(written.revision));
    cluster.shutdown().await;
}
