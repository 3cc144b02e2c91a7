//! Writes of a cluster that nobody uses.

use std::time::{Duration, Instant};

use store::Consistency;
use test_support::wait;

use crate::support::replica::{Replica, start_three_replicas};

/// Longer than the TTL of a registration, and than the duration of an elector's Lease.
const STILL: Duration = Duration::from_secs(8);

async fn is_registered(server: &Replica, id: u64) -> bool {
    let view = server.store.view(Consistency::Local).await.unwrap();
    view.get(&format!("/trireme/servers/s{id}/{id}")).is_some()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: takes 20 s, and needs a machine on which broadcasts arrive in time"]
async fn the_revision_of_an_idle_cluster_stands_still() {
    let dir = tempfile::tempdir().unwrap();
    let servers = start_three_replicas(dir.path()).await;
    let last_change = std::cell::Cell::new((0, Instant::now()));
    wait::until_async("the revision stands still", async || {
        let revision = servers[0].store.status().revision;
        if revision != last_change.get().0 {
            last_change.set((revision, Instant::now()));
        }
        wait::check(last_change.get().1.elapsed(), |still| *still >= STILL)
    })
    .await;
    for id in 1..=3 {
        assert!(is_registered(&servers[0], id).await, "{id}");
    }
    let silences = ["s_3", "s_4"].map(|holder| servers[0].api.lease_heartbeats().silence("unused", holder));
    assert_eq!(silences, [None, Some(Duration::MAX)], "only a member is waited for");

    servers[2].store.kill().await;
    wait::until_async("only the failed server loses its registration", async || {
        let found = [is_registered(&servers[0], 2).await, is_registered(&servers[0], 3).await];
        wait::check(found, |found| *found == [true, false])
    })
    .await;
    for server in &servers[..2] {
        server.store.kill().await;
    }
}
