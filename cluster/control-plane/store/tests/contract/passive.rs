//! Two active members and a passive one.

use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use store::MemberId;
use test_support::wait::check;

use crate::common::{Cluster, apply, linearizable, put, until, write};

/// Index of the passive member. By its ID alone, it would succeed the first member.
const PASSIVE: usize = 1;

#[derive(Clone, Copy, Debug)]
enum Event {
    LeaderDies,
    PassiveDies,
    OnlyPassiveHasTheLog,
    PowerCut,
}

async fn start(members: usize) -> Cluster {
    let mut cluster = Cluster::empty();
    cluster.passive = vec![PASSIVE];
    cluster.grown(members).await
}

async fn active_leader(cluster: &Cluster) -> usize {
    until("an active member leads", async || check(cluster.leader().await, |index| *index != PASSIVE)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_active_member_leads_with_all_writes_after_each_failure() {
    let mut events =
        [Event::LeaderDies, Event::PassiveDies, Event::OnlyPassiveHasTheLog, Event::PowerCut].repeat(2);
    events.shuffle(&mut StdRng::seed_from_u64(1));
    let mut cluster = start(3).await;
    for (step, event) in events.into_iter().enumerate() {
        let leader = active_leader(&cluster).await;
        // The first member misses a write. The others die after that write, and start last.
        let (absent, later) = match event {
            Event::LeaderDies => (leader, vec![]),
            Event::PassiveDies => (PASSIVE, vec![]),
            Event::OnlyPassiveHasTheLog => (2 - leader, vec![leader]),
            Event::PowerCut => (2 - leader, vec![PASSIVE, leader]),
        };
        cluster.kill(absent).await;
        let writer = active_leader(&cluster).await;
        let key = format!("/k/{step}");
        until("a write", async || apply(cluster.store(writer), write(put(&key, "v"))).await).await;
        for index in &later {
            cluster.kill(*index).await;
        }
        for index in [absent].into_iter().chain(later) {
            cluster.open(index).await;
            if cluster.open_members().count() > 1 {
                let view = linearizable(cluster.store(active_leader(&cluster).await)).await;
                assert_eq!(view.range("/k/", None).count(), step + 1, "{event:?}");
            }
        }
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_is_not_transferred_to_a_passive_member() {
    let cluster = start(2).await;
    let id = PASSIVE as MemberId + 1;
    for (to, reason) in [(Some(id), "is passive"), (None, "apart from passive ones")] {
        // On a busy machine, an election can interrupt an attempt.
        until("a refusal", async || {
            let result = cluster.store(0).transfer_leadership_to(to).await;
            check(format!("{result:?}"), |text| text.contains(reason))
        })
        .await;
    }
    assert!(cluster.store(0).status().passive.contains(&id));
    assert!(cluster.store(PASSIVE).status().is_passive());
    cluster.shutdown().await;
}
