//! The seeded test of the crate's rule. It runs the real servers' code, with real repositories, on an API in memory.
//!
//! A seed selects stories, and mixes other events into them. `judge` knows which data the claim should have; `world` is the
//! cluster, and `machines` its nodes. `VOLUME_SEEDS` sets the number of seeds.

mod judge;
mod machines;
mod world;

use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use crate::sabotage::{CHOSEN, Sabotage};
use judge::Event::{self, *};
use judge::{Breach, Judge};

const STORIES: [&[Event]; 12] = [
    &[Write, BackUp, BackUp, Unmount, MountLate, RollBack],
    &[BackUp, NextTenant, LoseNode, Recover],
    &[BackUp, SaveServers, Move, Write, LoseFormerNode, RestoreServers, Recover],
    &[BackUp, BackUp, Rot, Write, BackUp, RestoreNewest],
    &[BackUp, Write, BackUp, Write, BackUp, RollBack, LoseNode, Recover],
    &[Write, BackUp, Undo, Move, LoseNode, Recover],
    &[BackUp, Write, BackUp, LoseServer, LoseNode, Recover],
    &[SaveServers, Write, BackUp, Unmount, RestoreServers, LoseNode, Recover, Mount, Recover],
    &[BackUp, Write, RestoreNewest, TakeBack, LoseNode, Recover],
    &[BackUp, Write, StopNode, Recover, StartNodes, TakeBack],
    &[BackUp, Write, BackUp, SaveServers, RollBack, LoseNode, RestoreServers, Recover],
    &[BackUp, SaveServers, Move, Write, StopNode, RestoreServers, Recover, StartNodes, Recover],
];
const STORIES_OF_SEED: usize = 3;
const DEFAULT_SEEDS: u64 = 16;
/// Most seeds that the search for a deliberate bug may need.
const SEARCHED_SEEDS: u64 = 60;

fn events(seed: u64) -> Vec<Event> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut stories = STORIES;
    stories.shuffle(&mut random);
    // Each story is the first one of some seeds.
    stories[0] = STORIES[seed as usize % STORIES.len()];
    let (all, mut events) = (STORIES.concat(), Vec::new());
    for story in &stories[..STORIES_OF_SEED] {
        for event in *story {
            let other = all.choose(&mut random);
            if random.random_ratio(1, 5) {
                events.extend(other);
            }
            events.push(*event);
        }
        for event in [Recover, RollBack] {
            if random.random_ratio(1, 2) {
                events.push(event);
            }
        }
    }
    events
}

/// Returns the events that have had their effect.
fn run(seed: u64, sabotage: Option<Sabotage>) -> Result<Vec<Event>, Breach> {
    CHOSEN.set(sabotage);
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let mut judge = Judge::new(seed).await;
        let all = async {
            for event in events(seed) {
                judge.execute(event).await?;
            }
            judge.conclude().await
        };
        match all.await {
            Ok(()) => Ok(judge.successes),
            Err(Breach(breach)) => Err(Breach(format!("seed {seed}: {breach}\n{}", judge.log.join("\n")))),
        }
    })
}

#[test]
fn acknowledged_backups_can_be_restored_and_success_means_the_newest_data() {
    let seeds = std::env::var("VOLUME_SEEDS").map_or(DEFAULT_SEEDS, |count| count.parse().unwrap());
    let mut successes = BTreeSet::new();
    for seed in 0..seeds {
        successes.extend(run(seed, None).unwrap_or_else(|Breach(breach)| panic!("{breach}")));
    }
    assert_eq!(successes, BTreeSet::from_iter(STORIES.concat()), "each event must have had its effect");
}

#[test]
fn the_model_finds_each_deliberate_bug() {
    // The number is that of the story that is most likely to show it.
    for (sabotage, story) in [
        (Sabotage::TargetTrusted, 0),
        (Sabotage::TenantsIgnored, 1),
        (Sabotage::OtherNodesIgnored, 2),
        (Sabotage::NothingReadBack, 3),
        (Sabotage::OriginsIgnored, 4),
    ] {
        let breach =
            (story..SEARCHED_SEEDS).step_by(STORIES.len()).find_map(|seed| run(seed, Some(sabotage)).err());
        println!("{sabotage:?}: {}", breach.unwrap_or_else(|| panic!("{sabotage:?} was not found")).0);
    }
}
