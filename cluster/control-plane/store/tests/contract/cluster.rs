//! Three members in one process: acknowledged writes are never lost, and reads are linearizable.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::common::net::MemNet;
use crate::common::{Cluster, apply, create, data, delete, linearizable, put, until, write};
use store::{Consistency, MembershipError, Op, OpenError, Precondition, Rejection, Store, Txn, WriteError};

#[tokio::test(flavor = "multi_thread")]
async fn one_member_writes_and_reads() {
    let cluster = Cluster::of(1).await;
    let store = cluster.store(0);
    let applied = apply(store, create("/core/pods/default/a", "1")).await.expect("created");
    assert_eq!(applied.revision, 1);
    assert_eq!(&*applied.objects[0].value.bytes(), br#"{"resourceVersion":"1","data":"1"}"#);
    let view = linearizable(store).await;
    assert_eq!(data(&view, "/core/pods/default/a").as_deref(), Some("1"));
    let deleted = apply(store, delete("/core/pods/default/a")).await.expect("deleted");
    assert_eq!(&*deleted.objects[0].value.bytes(), br#"{"resourceVersion":"2","data":"1"}"#);
    assert_eq!(store.view(Consistency::Local).await.expect("a view").count(""), 0);
    store.init_cluster().await.expect("again is no error");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_member_writes_and_reads_its_own_writes() {
    let cluster = Cluster::of(3).await;
    for (index, store) in cluster.open_members().enumerate() {
        let key = format!("/k/{index}");
        apply(store, create(&key, "x")).await.expect("created");
        assert!(store.view(Consistency::Local).await.expect("a view").get(&key).is_some());
        for other in cluster.open_members() {
            assert!(linearizable(other).await.get(&key).is_some(), "every member sees it afterwards");
        }
        let again = apply(store, create(&key, "y")).await.expect_err("it exists");
        let WriteError::Rejected(Rejection::Conflict { precondition, current, .. }) = again else {
            panic!("{again}");
        };
        assert_eq!((precondition, current), (Some(0), Some(index as u64 + 1)));
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fenced_writer_cannot_write() {
    let cluster = Cluster::of(1).await;
    let store = cluster.store(0);
    let lease = |epoch: &str| {
        let mut lease = put("/leases/x", epoch);
        lease.fields = vec![("epoch".to_owned(), epoch.to_owned())];
        write(lease)
    };
    let with_epoch = |epoch: &str| Txn {
        preconditions: vec![Precondition::Lease { key: "/leases/x".to_owned(), epoch: epoch.to_owned() }],
        ops: vec![Op::Put(put("/k", epoch))],
    };
    apply(store, lease("a/1")).await.expect("the lease");
    apply(store, with_epoch("a/1")).await.expect("the leader writes");
    apply(store, lease("b/2")).await.expect("another leads");
    let error = apply(store, with_epoch("a/1")).await.expect_err("deposed");
    assert!(matches!(error, WriteError::Rejected(Rejection::StaleEpoch { .. })), "{error}");
    cluster.shutdown().await;
}

/// Members that writers can currently use.
type Open = tokio::sync::watch::Receiver<Vec<Store>>;

/// Writers write through every member while leaders fail. Each acknowledged write is kept, and each write is applied
/// at most once.
#[tokio::test(flavor = "multi_thread")]
async fn no_acknowledged_write_is_lost_when_leaders_die() {
    let mut cluster = Cluster::of(3).await;
    let (open, seen) = tokio::sync::watch::channel(cluster.open_members().cloned().collect::<Vec<_>>());
    let writers: Vec<_> = (0..6).map(|writer| tokio::spawn(counting(seen.clone(), writer))).collect();
    for _ in 0..4 {
        let leader = cluster.leader().await;
        wait_for_progress(cluster.store(leader)).await;
        cluster.kill(leader).await;
        open.send_replace(cluster.open_members().cloned().collect());
        let next = cluster.leader().await;
        wait_for_progress(cluster.store(next)).await;
        cluster.open(leader).await;
        open.send_replace(cluster.open_members().cloned().collect());
    }
    open.send_replace(Vec::new());
    let mut written = BTreeMap::new();
    for writer in writers {
        let (key, acknowledged, tried) = writer.await.expect("a writer");
        written.insert(key, (acknowledged, tried));
    }
    for store in cluster.open_members() {
        let view = linearizable(store).await;
        for (key, (acknowledged, tried)) in &written {
            let found: u64 = data(&view, key).expect("the counter").parse().expect("a number");
            assert!((*acknowledged..=*tried).contains(&found), "{key}: {acknowledged} <= {found} <= {tried}");
        }
    }
    cluster.shutdown().await;
}

/// Increments a counter with compare-and-swap by revision. Returns the last acknowledged and the last attempted
/// number.
async fn counting(open: Open, writer: usize) -> (String, u64, u64) {
    let key = format!("/counter/{writer}");
    let mut acknowledged = 0;
    let mut tried = 0;
    for turn in 0.. {
        let stores = open.borrow().clone();
        if stores.is_empty() {
            break;
        }
        let store = &stores[(writer + turn) % stores.len()];
        let Ok(view) = store.view(Consistency::Linearizable).await else { continue };
        let current = data(&view, &key).map_or(0, |d| d.parse::<u64>().expect("a number"));
        assert!(current >= acknowledged, "an acknowledged write was lost: {current} < {acknowledged}");
        assert!(current <= tried, "{key} is {current}, only {tried} was tried");
        let precondition = match view.get(&key) {
            Some(object) => Precondition::AtRevision { key: key.clone(), revision: object.revision },
            None => Precondition::Absent { key: key.clone() },
        };
        tried = current + 1;
        let txn =
            Txn { preconditions: vec![precondition], ops: vec![Op::Put(put(&key, &tried.to_string()))] };
        match store.propose(txn).await {
            Ok(_) => acknowledged = tried,
            // After an unknown outcome the next read shows the result. A write that was given up can still take
            // effect between that read and the next write.
            Err(WriteError::Unknown(_) | WriteError::Rejected(Rejection::Conflict { .. })) => {}
            Err(WriteError::Rejected(Rejection::NoQuorum { .. } | Rejection::ShuttingDown)) => {}
            Err(error) => panic!("{error}"),
        }
    }
    (key, acknowledged, tried)
}

async fn wait_for_progress(store: &Store) {
    let start = store.status().revision;
    until("writes continue", async || (store.status().revision > start + 20).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_succeeds_after_the_leader_died() {
    let mut cluster = Cluster::of(3).await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    apply(cluster.store(follower), create("/before", "1")).await.expect("written");
    cluster.kill(leader).await;
    apply(cluster.store(follower), create("/after", "1")).await.expect("written");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_data_survives_a_restart_of_all_members() {
    let mut cluster = Cluster::of(3).await;
    for index in 0..50 {
        apply(cluster.store(index % 3), create(&format!("/k/{index}"), "v")).await.expect("written");
    }
    let revision = linearizable(cluster.store(0)).await.revision();
    for index in 0..3 {
        cluster.kill(index).await;
    }
    for index in 0..3 {
        cluster.open(index).await;
    }
    for store in cluster.open_members() {
        let view = linearizable(store).await;
        assert_eq!((view.count("/k/"), view.revision()), (50, revision));
    }
    apply(cluster.store(1), create("/k/after", "v")).await.expect("written");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_member_gets_a_snapshot() {
    let mut cluster = Cluster::empty();
    cluster.limits.snapshot_entries = 40;
    cluster.limits.snapshot_trail = 5;
    cluster.limits.retained_log_bytes = 0;
    cluster.limits.segment_bytes = 64 << 10;
    let mut cluster = cluster.grown(1).await;
    for index in 0..300 {
        apply(cluster.store(0), write(put(&format!("/k/{}", index % 100), "v"))).await.expect("written");
    }
    apply(cluster.store(0), delete("/k/7")).await.expect("deleted");
    let snapshots = cluster.data_dir(0).join("snapshots");
    until("a snapshot", async || std::fs::read_dir(&snapshots).ok()?.next().map(drop)).await;
    cluster.addrs.push(crate::common::free_port());
    cluster.stores.push(None);
    cluster.open(1).await;
    let addr = cluster.addrs[1].to_string();
    cluster.store(0).add_member(2, addr.clone()).await.expect("added");
    cluster.store(0).add_member(2, addr).await.expect("again is no error");
    let view = linearizable(cluster.store(1)).await;
    assert_eq!((view.count("/k/"), view.revision()), (99, 301));
    let old = cluster.store(1).view_at(200).expect("the history came with the snapshot");
    assert!(old.get("/k/7").is_some());
    cluster.kill(1).await;
    cluster.open(1).await;
    assert_eq!(linearizable(cluster.store(1)).await.count("/k/"), 99);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn values_on_the_disk_reach_new_and_restarted_members() {
    let mut cluster = Cluster::empty();
    let limits = &mut cluster.limits;
    (limits.snapshot_entries, limits.snapshot_trail, limits.retained_log_bytes) = (40, 0, 0);
    (limits.objects_in_memory, limits.unused_in_memory) = (0, 0);
    let mut cluster = cluster.grown(1).await;
    let values: Vec<String> = (0..150).map(|_| crate::common::noise(40_000)).collect();
    for (index, value) in values.iter().enumerate() {
        apply(cluster.store(0), write(put(&format!("/k/{}", index % 50), value))).await.expect("written");
    }
    cluster.addrs.push(crate::common::free_port());
    cluster.stores.push(None);
    for is_new in [true, false] {
        let config = cluster.config(1);
        let registry = config.registry.clone();
        let store = Store::open(config).await.expect("opens");
        if is_new {
            cluster.store(0).add_member(2, cluster.addrs[1].to_string()).await.expect("added");
        }
        linearizable(&store).await;
        let size = || crate::metrics::value(&registry, "trireme_store_value_files_bytes", None);
        until("values in files", async || {
            // Values move after writes.
            drop(apply(cluster.store(0), write(put("/other", "v"))).await);
            size().filter(|bytes| *bytes > 3e6)
        })
        .await;
        for (index, value) in values.iter().enumerate() {
            let view = store.view_at(index as u64 + 1).expect("in the history");
            assert!(data(&view, &format!("/k/{}", index % 50)).as_ref() == Some(value), "{index}");
        }
        store.kill().await;
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_can_be_removed_while_a_quorum_remains() {
    let mut cluster = Cluster::of(3).await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    // Leadership is transferred without a gap.
    cluster.store(leader).transfer_leadership().await.expect("transferred");
    assert_ne!(cluster.leader().await, leader);
    // The request can be sent to any member.
    let removed = leader as u64 + 1;
    cluster.store(follower).remove_member(removed).await.expect("removed");
    cluster.store(follower).remove_member(removed).await.expect("again is no error");
    cluster.kill(leader).await;
    apply(cluster.store(follower), create("/k", "v")).await.expect("two members are a quorum");
    assert_eq!(cluster.store(follower).status().members.len(), 2);
    // A member whose removal would leave only one other, dead peer is not removed.
    let other = (0..3).find(|i| *i != leader && *i != follower).expect("another");
    cluster.kill(other).await;
    let error = cluster.store(follower).remove_member(follower as u64 + 1).await.expect_err("unsafe");
    assert!(
        matches!(
            error,
            MembershipError::NoQuorum { .. }
                | MembershipError::Unsafe { .. }
                | MembershipError::Unknown { .. }
        ),
        "{error}"
    );
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_membership_follows_a_changed_address() {
    let mut cluster = Cluster::of(3).await;
    let moved = cluster.follower().await;
    cluster.kill(moved).await;
    cluster.addrs[moved] = crate::common::free_port();
    cluster.open(moved).await;
    let addr = cluster.addrs[moved].to_string();
    let leader = cluster.leader().await;
    until("the cluster knows the new address", async || {
        let members = cluster.store(leader).status().members;
        members.iter().any(|m| m.id == moved as u64 + 1 && m.addr == addr).then_some(())
    })
    .await;
    apply(cluster.store(moved), create("/k", "v")).await.expect("written");
    cluster.shutdown().await;
}

/// A member that lost its log and its vote endangers the cluster.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_lost_its_directory_is_refused_until_it_is_added_again() {
    let mut cluster = Cluster::of(3).await;
    let lost = cluster.follower().await;
    apply(cluster.store(lost), create("/k", "v")).await.expect("written");
    cluster.kill(lost).await;
    std::fs::remove_dir_all(cluster.data_dir(lost)).expect("removed");
    cluster.open(lost).await;
    let leader = cluster.leader_without(lost).await;
    let id = lost as u64 + 1;
    let addr = cluster.addrs[lost].to_string();
    let error = cluster.store(leader).add_member(id, addr.clone()).await.expect_err("it lost its data");
    assert!(matches!(error, MembershipError::Unsafe { .. }), "{error}");
    assert!(cluster.store(lost).status().healthy.is_err());
    cluster.store(leader).remove_member(id).await.expect("removed");
    cluster.store(leader).add_member(id, addr).await.expect("added again");
    assert!(linearizable(cluster.store(lost)).await.get("/k").is_some());
    cluster.shutdown().await;
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("a directory");
    for entry in std::fs::read_dir(from).expect("a directory") {
        let entry = entry.expect("a name");
        let path = entry.path();
        let to = to.join(entry.file_name());
        if path.is_dir() {
            copy(&path, &to);
        } else {
            std::fs::copy(&path, &to).expect("copied");
        }
    }
}

/// Restoring a snapshot of a virtual machine has the same effect as an emptied directory: the member has lost later
/// state.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_whose_directory_was_restored_is_refused_until_it_joins_again() {
    let mut cluster = Cluster::of(3).await;
    let old = cluster.follower().await;
    let id = old as u64 + 1;
    let addr = cluster.addrs[old].to_string();
    let dir = cluster.data_dir(old);
    let kept = cluster.dir.path().join("kept");
    apply(cluster.store(old), create("/k", "v")).await.expect("written");
    cluster.kill(old).await;
    copy(&dir, &kept);
    for _ in 0..2 {
        cluster.open(old).await;
        let store = cluster.store(old);
        until("it leads", async || store.transfer_leadership_to(Some(id)).await.ok()).await;
        until("every member has connected to it", async || {
            let members = store.members().await.ok()?;
            members.iter().all(|member| member.silent_ms.is_some()).then_some(())
        })
        .await;
        cluster.kill(old).await;
    }
    std::fs::remove_dir_all(&dir).expect("removed");
    std::fs::rename(&kept, &dir).expect("restored");
    cluster.open(old).await;
    cluster.store(old).view(Consistency::Linearizable).await.expect_err("all members refuse it");
    let leader = cluster.leader_without(old).await;
    cluster.store(leader).remove_member(id).await.expect("removed");
    cluster.kill(old).await;
    std::fs::remove_dir_all(&dir).expect("emptied");
    cluster.open(old).await;
    cluster.store(leader).add_member(id, addr).await.expect("joins again");
    assert!(linearizable(cluster.store(old)).await.get("/k").is_some());
    cluster.shutdown().await;
}

/// The image was made while the member ran, so that the number of its starts does not show that it is old.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_restored_to_an_image_of_its_last_run_is_stopped_permanently() {
    let mut cluster = Cluster::of(3).await;
    let old = cluster.follower().await;
    let dir = cluster.data_dir(old);
    let kept = cluster.dir.path().join("kept");
    copy(&dir, &kept);
    write_until_acknowledged(&cluster, old).await;
    cluster.kill(old).await;
    std::fs::remove_dir_all(&dir).expect("removed");
    std::fs::rename(&kept, &dir).expect("restored");
    cluster.open(old).await;
    let reason = cluster.store(old).stopped().await.to_string();
    assert!(reason.contains("restored to an older state"), "{reason}");
    cluster.kill(old).await;
    let error = Store::open(cluster.config(old)).await.err().expect("it stays closed");
    assert!(matches!(error, OpenError::Outdated { .. }), "{error}");
    cluster.shutdown().await;
}

/// The leader stores what the others have acknowledged.
#[tokio::test(flavor = "multi_thread")]
async fn a_restored_member_is_noticed_after_all_members_restarted() {
    let mut cluster = Cluster::of(3).await;
    let old = cluster.follower().await;
    let dir = cluster.data_dir(old);
    let kept = cluster.dir.path().join("kept");
    copy(&dir, &kept);
    write_until_acknowledged(&cluster, old).await;
    for member in 0..3 {
        cluster.kill(member).await;
    }
    std::fs::remove_dir_all(&dir).expect("removed");
    std::fs::rename(&kept, &dir).expect("restored");
    for member in 0..3 {
        cluster.open(member).await;
    }
    let reason = cluster.store(old).stopped().await.to_string();
    assert!(reason.contains("restored to an older state"), "{reason}");
    cluster.shutdown().await;
}

/// Writes some objects, until the leader knows that a member has stored them.
async fn write_until_acknowledged(cluster: &Cluster, member: usize) {
    let leader = cluster.store(cluster.leader().await);
    for n in 0..20 {
        apply(cluster.store(member), create(&format!("/k/{n}"), "v")).await.expect("written");
    }
    let last = leader.status().last_log;
    until("it has acknowledged all of them", async || {
        let members = leader.status().members;
        members.iter().any(|m| m.id == member as u64 + 1 && m.matched >= Some(last)).then_some(())
    })
    .await;
}

/// Returns the last log entry in the newest snapshot of a member.
fn snapshot_index(data_dir: &Path) -> u64 {
    let files = std::fs::read_dir(data_dir.join("snapshots")).expect("a directory").flatten();
    let names = files.map(|file| file.file_name().into_string().expect("a name"));
    let snapshots = names.filter(|name| name.ends_with(".snap"));
    snapshots.map(|name| name[..20].parse().expect("an index")).max().unwrap_or(0)
}

/// A crash can lose the record that the log was purged up to an installed snapshot. No entry is lost then.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_whose_log_ends_before_its_snapshot_continues() {
    let mut cluster = Cluster::empty();
    cluster.limits.snapshot_entries = 40;
    cluster.limits.snapshot_trail = 0;
    cluster.limits.retained_log_bytes = 0;
    let mut cluster = cluster.grown(3).await;
    let crashed = cluster.follower().await;
    cluster.kill(crashed).await;
    let log = cluster.data_dir(crashed).join("wal");
    let kept = cluster.dir.path().join("kept");
    copy(&log, &kept);
    // An election adds an entry, which the member then has to keep: try again.
    while !installs_only_a_snapshot(&mut cluster, crashed).await {}
    std::fs::remove_dir_all(&log).expect("removed");
    std::fs::rename(&kept, &log).expect("the log before the snapshot");
    cluster.open(crashed).await;
    apply(cluster.store(crashed), create("/after", "v")).await.expect("it continues");
    cluster.shutdown().await;
}

/// Brings a stopped member up to date with a snapshot, and stops it again. Returns whether the leader knows that the
/// member has the snapshot, and the member has acknowledged no log entries after it.
async fn installs_only_a_snapshot(cluster: &mut Cluster, member: usize) -> bool {
    let leader = cluster.leader().await;
    let dir = cluster.data_dir(leader);
    let store = cluster.store(leader).clone();
    // Until the newest snapshot contains the whole log.
    for index in 0.. {
        let before = snapshot_index(&dir);
        apply(&store, write(put(&format!("/k/{index}"), "v"))).await.expect("written");
        let last = store.status().last_log;
        if last >= before + 40 {
            until("a snapshot", async || (snapshot_index(&dir) > before).then_some(())).await;
            if snapshot_index(&dir) == last {
                break;
            }
        }
    }
    let last = store.status().last_log;
    cluster.open(member).await;
    let matched =
        || store.status().members.iter().find(|m| m.id == member as u64 + 1).and_then(|m| m.matched);
    until("an acknowledgement, or another leader", async || {
        (matched() >= Some(last) || store.status().leader != Some(leader as u64 + 1)).then_some(())
    })
    .await;
    cluster.kill(member).await;
    matched() == Some(last) && snapshot_index(&cluster.data_dir(member)) == last
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_is_used_by_one_process_and_one_member() {
    let mut cluster = Cluster::of(1).await;
    let mut second = cluster.config(0);
    second.peer_listen = crate::common::free_port();
    let error = Store::open(second).await.err().expect("the directory is in use");
    assert!(matches!(error, OpenError::Locked { .. }), "{error}");
    cluster.kill(0).await;
    let mut foreign = cluster.config(0);
    foreign.id = 9;
    let error = Store::open(foreign).await.err().expect("the directory belongs to another member");
    assert!(matches!(error, OpenError::ForeignDirectory { found: 1, expected: 9, .. }), "{error}");
    cluster.open(0).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_with_a_ttl_expire() {
    let cluster = Cluster::of(3).await;
    let mut short = put("/events/a", "v");
    short.ttl = Some(Duration::from_millis(50));
    apply(cluster.store(0), write(short)).await.expect("written");
    apply(cluster.store(0), create("/events/b", "v")).await.expect("written");
    for store in cluster.open_members() {
        let store = Arc::new(store.clone());
        until("the event expires", async || {
            let view = store.view(Consistency::Local).await.ok()?;
            (view.count("/events/") == 1).then_some(())
        })
        .await;
    }
    cluster.shutdown().await;
}

/// This would take a day if the log's clock stopped until the other members' clocks have caught up with it.
#[tokio::test(flavor = "multi_thread")]
async fn objects_with_a_ttl_expire_after_a_leader_whose_clock_was_a_day_ahead() {
    let mut cluster = Cluster::empty();
    cluster.net = Some(MemNet::new());
    cluster.ahead = vec![Duration::from_secs(24 * 3600)];
    let cluster = cluster.grown(2).await;
    apply(cluster.store(0), create("/k", "v")).await.expect("written");
    cluster.store(0).transfer_leadership_to(Some(2)).await.expect("transferred");
    let mut short = put("/events/a", "v");
    short.ttl = Some(Duration::from_millis(50));
    apply(cluster.store(1), write(short)).await.expect("written");
    until("the event expires", async || {
        let view = cluster.store(1).view(Consistency::Local).await.ok()?;
        view.get("/events/a").is_none().then_some(())
    })
    .await;
    cluster.shutdown().await;
}

/// After a restart, a host clock that is a day ahead looks like an outage of a day.
#[tokio::test(flavor = "multi_thread")]
async fn a_restart_with_a_clock_a_day_ahead_keeps_history_and_objects_with_a_ttl() {
    let mut cluster = Cluster::empty();
    cluster.net = Some(MemNet::new());
    let mut cluster = cluster.grown(1).await;
    let mut event = put("/events/a", "v");
    event.ttl = Some(Duration::from_secs(3600));
    let written = apply(cluster.store(0), write(event)).await.expect("written");
    apply(cluster.store(0), create("/k/1", "v")).await.expect("written");
    cluster.kill(0).await;
    cluster.ahead = vec![Duration::from_secs(24 * 3600)];
    cluster.open(0).await;
    cluster.leader().await;
    apply(cluster.store(0), create("/k/2", "v")).await.expect("written");
    let mut short = put("/events/b", "v");
    short.ttl = Some(Duration::from_millis(50));
    apply(cluster.store(0), write(short)).await.expect("written");
    until("the short-lived object expires", async || {
        let view = cluster.store(0).view(Consistency::Local).await.ok()?;
        view.get("/events/b").is_none().then_some(())
    })
    .await;
    let view = cluster.store(0).view(Consistency::Local).await.expect("open");
    assert!(view.get("/events/a").is_some(), "expired a day early");
    assert!(cluster.store(0).view_at(written.revision).is_ok(), "the history ended");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_acknowledged_without_a_quorum() {
    let mut cluster = Cluster::empty();
    cluster.timings.write = Duration::from_millis(400);
    cluster.timings.read = Duration::from_millis(400);
    let mut cluster = cluster.grown(3).await;
    let left = cluster.follower().await;
    for index in (0..3).filter(|i| *i != left) {
        cluster.kill(index).await;
    }
    apply(cluster.store(left), create("/k", "v")).await.expect_err("no quorum");
    cluster.store(left).view(Consistency::Linearizable).await.expect_err("no quorum");
    assert!(cluster.store(left).view(Consistency::Local).await.is_ok());
    cluster.shutdown().await;
}
