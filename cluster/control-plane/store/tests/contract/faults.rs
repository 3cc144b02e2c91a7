//! Failing disks and full stores.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::common::disk::{Gate, Quota};
use crate::common::net::MemNet;
use crate::common::{Cluster, apply, create, delete, linearizable, noise, put, until, write};
use store::{
    Consistency, OpenError, Priority, Rejection, Store, UnknownReason, WatchEnd, WatchRequest, WriteError,
};

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_disk_fails_stops_and_reports_the_reason() {
    let net = MemNet::new();
    let mut cluster = Cluster::empty();
    cluster.net = Some(net.clone());
    cluster.failing = (0..3).map(|_| Arc::new(AtomicBool::new(false))).collect();
    let cluster = cluster.grown(3).await;
    let leader = cluster.leader().await;
    apply(cluster.store(leader), create("/k/1", "v")).await.expect("written");
    let watch = WatchRequest { prefix: "/".to_owned(), from: 1, field: None };
    let mut stream = cluster.store(leader).watch(watch).expect("kept");
    // Otherwise the other members could commit the write before the disk fails.
    net.isolate(leader as u64 + 1, 3);
    cluster.failing[leader].store(true, Ordering::SeqCst);
    let error = apply(cluster.store(leader), create("/k/2", "v")).await.expect_err("the disk fails");
    assert!(matches!(error, WriteError::Unknown(UnknownReason::Fault { .. })), "{error}");
    let UnknownReason::Fault { problem } = cluster.store(leader).stopped().await else { panic!("a fault") };
    assert!(problem.contains("cannot write the log"), "{problem}");
    assert_eq!(cluster.store(leader).status().healthy, Err(format!("this member failed: {problem}")));
    let end = until("the watch ends", async || futures::StreamExt::next(&mut stream).await?.err()).await;
    assert_eq!(end, WatchEnd::Shutdown);
    net.heal();
    let next = (leader + 1) % 3;
    apply(cluster.store(next), create("/k/3", "v")).await.expect("the other members continue");
    assert_ne!(cluster.store(next).status().leader, Some(leader as u64 + 1));
    assert!(linearizable(cluster.store(next)).await.get("/k/1").is_some());
    cluster.shutdown().await;
}

/// Returns an empty cluster in which the disks of this many members can be made to hang.
fn with_gates(members: usize) -> Cluster {
    let mut cluster = Cluster::empty();
    cluster.net = Some(MemNet::new());
    cluster.gates = (0..members).map(|_| Arc::default()).collect();
    cluster
}

/// The other members are a quorum: writes would continue, and wait for the leader's disk in its memory.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_disk_hangs_transfers_its_leadership() {
    let cluster = with_gates(3).grown(3).await;
    let leader = cluster.leader().await;
    let other = (leader + 1) % 3;
    apply(cluster.store(other), create("/k/1", "v")).await.expect("written");
    cluster.gates[leader].set_closed(true);
    let next = until("another member leads", async || {
        // The others are a quorum: writes continue.
        apply(cluster.store(other), write(put("/k/2", "v"))).await.ok()?;
        let now = cluster.store(other).status().leader?;
        (now != leader as u64 + 1).then_some(now)
    })
    .await;
    apply(cluster.store(other), create("/k/3", "v")).await.expect("written");
    cluster.gates[leader].set_closed(false);
    assert_eq!(linearizable(cluster.store(leader)).await.count("/k/"), 3);
    assert_ne!(next, leader as u64 + 1);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leadership_transfer_fails_if_another_member_wins() {
    let cluster = with_gates(3).grown(3).await;
    until("the third member wins", async || {
        let leader = cluster.leader().await;
        let wanted = (leader + 1) % 3;
        let third = (leader + 2) % 3;
        // It cannot store its own vote.
        cluster.gates[wanted].set_closed(true);
        let result = cluster.store(leader).transfer_leadership_to(Some(wanted as u64 + 1)).await;
        let winner = cluster.store(leader).status().leader;
        cluster.gates[wanted].set_closed(false);
        let Err(error) = result else {
            // It has won an election of the round before.
            assert_eq!(winner, Some(wanted as u64 + 1));
            return None;
        };
        (winner == Some(third as u64 + 1) && error.to_string().contains("lost the election")).then_some(())
    })
    .await;
    cluster.shutdown().await;
}

/// The snapshot's thread still renames and removes files, which must not be those of the directory's next user.
#[tokio::test(flavor = "multi_thread")]
async fn the_directory_stays_locked_until_a_snapshot_is_written() {
    let mut cluster = Cluster::empty();
    cluster.net = Some(MemNet::new());
    cluster.limits.snapshot_bytes = 64 << 10;
    let gate = Arc::new(Gate::for_directory(cluster.data_dir(0).join("snapshots")));
    cluster.gates = vec![gate.clone()];
    let mut cluster = cluster.grown(1).await;
    let closed = gate.close();
    until("a snapshot is being written", async || {
        apply(cluster.store(0), write(put("/k/0", &noise(20_000)))).await.expect("written");
        gate.is_blocking().then_some(())
    })
    .await;
    cluster.store(0).shutdown().await;
    let opened = Store::open(cluster.config(0)).await;
    assert!(matches!(opened, Err(OpenError::Locked { .. })), "the directory is not locked");
    drop(closed);
    cluster.kill(0).await;
    cluster.open(0).await;
    assert_eq!(linearizable(cluster.store(0)).await.count("/k/"), 1);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_do_not_wait_for_the_disks_of_followers() {
    for members in [3, 5] {
        let mut cluster = with_gates(members);
        // Followers whose disks hang acknowledge no heartbeats. That must not cause an election here.
        cluster.timings.election_min = Duration::from_secs(60);
        cluster.timings.election_max = Duration::from_secs(120);
        let cluster = cluster.grown(members).await;
        let leader = cluster.leader().await;
        apply(cluster.store(leader), create("/k/1", "v")).await.expect("written");
        for store in cluster.open_members() {
            linearizable(store).await;
        }
        let followers = || (0..members).filter(|index| *index != leader);
        followers().for_each(|index| cluster.gates[index].set_closed(true));
        let store = cluster.store(leader).clone();
        let waiting = tokio::spawn(async move { store.propose(create("/k/2", "v")).await });
        until("the followers sync", async || {
            followers().all(|index| cluster.gates[index].is_blocking()).then_some(())
        })
        .await;
        for store in cluster.open_members() {
            assert_eq!(linearizable(store).await.count("/k/"), 1);
        }
        followers().for_each(|index| cluster.gates[index].set_closed(false));
        waiting.abort();
        cluster.shutdown().await;
    }
}

/// The readiness of a server depends on reads.
#[tokio::test(flavor = "multi_thread")]
async fn reads_fail_when_the_disks_of_a_quorum_keep_hanging() {
    let cluster = with_gates(3).grown(3).await;
    let leader = cluster.leader().await;
    let set_closed = |is_closed| [1, 2].map(|n| cluster.gates[(leader + n) % 3].set_closed(is_closed));
    set_closed(true);
    let store = cluster.store(leader).clone();
    let waiting = tokio::spawn(async move { store.propose(create("/k/1", "v")).await });
    until("reads fail", async || cluster.store(leader).view(Consistency::Linearizable).await.err()).await;
    set_closed(false);
    waiting.abort();
    linearizable(cluster.store(leader)).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_whose_disk_failed_rejoins_after_the_repair() {
    let mut cluster = Cluster::empty();
    cluster.net = Some(MemNet::new());
    cluster.failing = (0..3).map(|_| Arc::new(AtomicBool::new(false))).collect();
    let mut cluster = cluster.grown(3).await;
    let broken = cluster.follower().await;
    cluster.failing[broken].store(true, Ordering::SeqCst);
    let next = (broken + 1) % 3;
    apply(cluster.store(next), create("/k/1", "v")).await.expect("the other members continue");
    let UnknownReason::Fault { problem } = cluster.store(broken).stopped().await else { panic!("a fault") };
    assert!(problem.contains("the disk does not answer"), "{problem}");
    apply(cluster.store(next), create("/k/2", "v")).await.expect("the other members continue");
    cluster.kill(broken).await;
    cluster.failing[broken].store(false, Ordering::SeqCst);
    cluster.open(broken).await;
    assert_eq!(linearizable(cluster.store(broken)).await.count("/k/"), 2);
    cluster.shutdown().await;
}

/// With a disk of 12 MB, writes that add data are rejected before the disk is full, deletes succeed, and the log is
/// truncated.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_a_nearly_full_disk_accepts_deletes_and_restarts() {
    let mut cluster = Cluster::empty();
    cluster.net = Some(MemNet::new());
    cluster.quotas = vec![Quota::of(12 << 20)];
    cluster.limits.segment_bytes = 256 << 10;
    let mut cluster = cluster.grown(1).await;
    let mut count = 0;
    let refused = loop {
        match apply(cluster.store(0), create(&format!("/k/{count}"), &noise(100_000))).await {
            Ok(_) => count += 1,
            Err(error) => break error,
        }
    };
    assert!(matches!(refused, WriteError::Rejected(Rejection::DiskFull { .. })), "{refused}");
    assert!(refused.to_string().contains("deletes still work"), "{refused}");
    apply(cluster.store(0), write(put("/k/0", "smaller"))).await.expect("does not grow");
    cluster.kill(0).await;
    cluster.open(0).await;
    for index in 1..count {
        apply(cluster.store(0), delete(&format!("/k/{index}"))).await.expect("deletes work");
    }
    assert_eq!(linearizable(cluster.store(0)).await.count("/k/"), 1);
    cluster.quotas[0].total.fetch_add(20 << 20, Ordering::SeqCst);
    apply(cluster.store(0), create("/k/new", &noise(100_000))).await.expect("there is space again");
    cluster.shutdown().await;
}

/// The disk becomes full suddenly, as by another program: the member frees its reserved space and continues.
#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_uses_up_only_the_ballast() {
    let mut cluster = Cluster::empty();
    cluster.net = Some(MemNet::new());
    cluster.quotas = vec![Quota::of(64 << 20)];
    let mut cluster = cluster.grown(1).await;
    apply(cluster.store(0), create("/k/0", &noise(20_000))).await.expect("written");
    let quota = cluster.quotas[0].clone();
    let ballast = cluster.data_dir(0).join("ballast");
    assert_eq!(crate::common::size_of(&ballast), 1 << 20);
    quota.fill();
    // Free space of exactly the ballast's size is not low, and is what a snapshot leaves until it retries.
    quota.others.fetch_add(1, Ordering::SeqCst);
    // The log first uses its preallocated space, and then the reserved space.
    for round in 0.. {
        assert!(round < 1000, "the ballast is still there");
        // The object's size does not grow: growth is rejected as soon as the disk usage is checked.
        apply(cluster.store(0), write(put("/k/0", &noise(20_000))))
            .await
            .expect("there is space, or the ballast is deleted");
        if !ballast.exists() {
            break;
        }
    }
    apply(cluster.store(0), delete("/k/0")).await.expect("the ballast frees space");
    let refused = apply(cluster.store(0), create("/k/1", &noise(10_000))).await.expect_err("no space");
    assert!(matches!(refused, WriteError::Rejected(Rejection::DiskFull { .. })), "{refused}");
    cluster.kill(0).await;
    // Before the member starts: its first write on the full disk would stop it.
    quota.others.store(0, Ordering::SeqCst);
    cluster.open(0).await;
    apply(cluster.store(0), create("/k/1", &noise(10_000))).await.expect("there is space again");
    assert_eq!(crate::common::size_of(&ballast), 1 << 20, "the ballast is recreated");
    cluster.shutdown().await;
}

/// Returns three members whose disks can be filled.
async fn with_quotas() -> Cluster {
    let mut cluster = Cluster::empty();
    cluster.net = Some(MemNet::new());
    cluster.quotas = (0..3).map(|_| Quota::of(64 << 20)).collect();
    cluster.limits.vital = &["/leases/"];
    cluster.grown(3).await
}

/// Makes the disks of these members nearly full, and frees the others.
fn fill(cluster: &Cluster, full: &[usize]) {
    for (index, quota) in cluster.quotas.iter().enumerate() {
        if full.contains(&index) {
            quota.fill();
            quota.others.fetch_sub(700 << 10, Ordering::SeqCst);
        } else {
            quota.others.store(0, Ordering::SeqCst);
        }
    }
}

/// Creates a new object through a member.
async fn grow(cluster: &Cluster, index: usize) -> Result<(), WriteError> {
    apply(cluster.store(index), create(&format!("/k/{}", noise(12)), "v")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_with_a_nearly_full_disk_is_replaced_and_no_write_is_refused() {
    let cluster = with_quotas().await;
    let full = cluster.leader().await;
    fill(&cluster, &[full]);
    for _ in 0..2 {
        let mut pause = tokio::time::interval(Duration::from_millis(100));
        until("another member leads", async || {
            pause.tick().await;
            for index in 0..3 {
                let result = grow(&cluster, index).await;
                assert!(
                    !matches!(result, Err(WriteError::Rejected(Rejection::DiskFull { .. }))),
                    "{result:?}"
                );
            }
            (cluster.leader().await != full).then_some(())
        })
        .await;
        let to = Some(full as u64 + 1);
        until("leadership returns", async || cluster.store(full).transfer_leadership_to(to).await.ok()).await;
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_quorum_with_disk_space_only_important_writes_grow_the_store() {
    let cluster = with_quotas().await;
    let leader = cluster.leader().await;
    for full in [[leader, (leader + 1) % 3], [(leader + 1) % 3, (leader + 2) % 3]] {
        fill(&cluster, &full);
        let mut pause = tokio::time::interval(Duration::from_millis(100));
        for (index, store) in cluster.open_members().enumerate() {
            until("the error names the nearly full disks", async || {
                pause.tick().await;
                let error = grow(&cluster, index).await.err()?.to_string();
                let is_named =
                    |member: usize| error.contains(&format!("{} is nearly", cluster.addrs[member]));
                (0..3).all(|member| is_named(member) == full.contains(&member)).then_some(())
            })
            .await;
            apply(store, create(&format!("/leases/{}", noise(12)), "v")).await.expect("a lease");
            let important = |bytes| store.propose_with(create(&noise(12), &noise(bytes)), Priority::High);
            important(1_000).await.expect("it is small");
            until("large writes are refused", async || important(10_000).await.err()).await;
        }
        fill(&cluster, &[]);
        for index in 0..3 {
            until("there is space again", async || grow(&cluster, index).await.ok()).await;
        }
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_store_accepts_deletes_and_removes_objects_with_a_ttl_first() {
    let mut cluster = Cluster::empty();
    cluster.limits.total_bytes = 100_000;
    cluster.limits.vital = &["/leases/"];
    let cluster = cluster.grown(1).await;
    let store = cluster.store(0);
    let mut event = put("/events/e", &"x".repeat(5_000));
    event.ttl = Some(Duration::from_secs(3_600));
    apply(store, write(event)).await.expect("written");
    let mut count = 0;
    let full = loop {
        match apply(store, create(&format!("/k/{count}"), &"x".repeat(10_000))).await {
            Ok(_) => count += 1,
            Err(error) => break error,
        }
    };
    assert!(matches!(full, WriteError::Rejected(Rejection::StorageFull { limit: 100_000, .. })), "{full}");
    until("the event is removed", async || {
        let view = store.view(store::Consistency::Local).await.ok()?;
        view.get("/events/e").is_none().then_some(())
    })
    .await;
    // Updates of the same or a smaller size are allowed.
    while apply(store, create(&format!("/k/{count}"), &"x".repeat(10_000))).await.is_ok() {
        count += 1;
    }
    apply(store, write(put("/k/0", &"y".repeat(10_000)))).await.expect("not larger");
    apply(store, create("/leases/a", &"x".repeat(1_000))).await.expect("leases are accepted above the limit");
    apply(store, create("/leases/b", &"x".repeat(10_000))).await.expect_err("too large for a lease");
    apply(store, delete("/leases/a")).await.expect("deleted");
    apply(store, delete("/k/1")).await.expect("deletes always work");
    apply(store, create("/k/1", &"x".repeat(9_000))).await.expect("there is space again");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_name_the_limit_or_the_invalid_part_of_a_transaction() {
    let mut cluster = Cluster::empty();
    cluster.limits.object_bytes = 1_000;
    cluster.limits.txn_ops = 3;
    cluster.limits.key_bytes = 20;
    let cluster = cluster.grown(1).await;
    let store = cluster.store(0);
    let twice = |key: &str| store::Txn {
        preconditions: vec![],
        ops: [key; 2].map(|k| store::Op::Put(put(k, ""))).to_vec(),
    };
    let mut misplaced = put("/k", "v");
    misplaced.splice_at = Some(1_000_000);
    let many = store::Txn {
        preconditions: vec![],
        ops: (0..4).map(|i| store::Op::Put(put(&i.to_string(), ""))).collect(),
    };
    let cases = [
        (write(put("/k", &"x".repeat(1_000))), "the object /k is too large: "),
        (many, "the number of operations and guards is too large: 4, the limit is 3"),
        (write(put(&"k".repeat(21), "")), "a key is too large: 21, the limit is 20"),
        (twice("/k"), "two operations on one key"),
        (store::Txn::default(), "without operations"),
        (write(put("", "")), "an empty key"),
        (write(misplaced), "outside of the value"),
    ];
    for (txn, expected) in cases {
        let error = apply(store, txn).await.expect_err(expected);
        assert!(matches!(error, WriteError::Rejected(_)) && error.to_string().contains(expected), "{error}");
    }
    assert_eq!(store.status().revision, 0);
    cluster.shutdown().await;
}

/// A follower that acknowledges something all the time, but less than is written.
#[tokio::test(flavor = "multi_thread")]
async fn a_slow_follower_does_not_fill_the_disk_of_the_leader() {
    let net = MemNet::new();
    let mut cluster = Cluster::empty();
    cluster.net = Some(net.clone());
    cluster.limits.segment_bytes = 256 << 10;
    cluster.limits.snapshot_bytes = 512 << 10;
    cluster.limits.retained_log_bytes = 512 << 10;
    cluster.limits.snapshot_trail = 1;
    let cluster = cluster.grown(3).await;
    let leader = cluster.leader().await;
    let slow = (leader + 1) % 3;
    net.slow_down(slow as u64 + 1);
    let value = noise(100_000);
    for index in 0..400 {
        apply(cluster.store(leader), write(put(&format!("/k/{}", index % 4), &value)))
            .await
            .expect("written");
    }
    let log = cluster.data_dir(leader).join("wal");
    until("the log is short again", async || {
        let files = std::fs::read_dir(&log).ok()?.flatten();
        let bytes: u64 = files.filter_map(|file| file.metadata().ok()).map(|meta| meta.len()).sum();
        // 40 MB were written, and the slow follower has received less than 10 MB.
        (bytes < 8 << 20).then_some(())
    })
    .await;
    net.heal();
    assert_eq!(linearizable(cluster.store(slow)).await.count("/k/"), 4);
    cluster.shutdown().await;
}
