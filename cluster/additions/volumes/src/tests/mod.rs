//! The seeded test of the crate's rule. It runs the real commands and servers, with real repositories, on an API in memory.
//!
//! A seed selects stories, and mixes other `events` into them. The `user` runs commands, and the `judge` knows which data the
//! claims should have. `world` is the cluster, `machines` its nodes, and `jobs` their work.
//! `FIRST_SEED` and `VOLUME_SEEDS` set the first seed and their number.

mod events;
mod jobs;
mod judge;
mod machines;
mod user;
mod world;

use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use crate::sabotage::{CHOSEN, Sabotage};
use events::Event::{self, *};
use judge::Breach;
use user::User;

const STORIES: [&[Event]; 21] = [
    &[Write, BackUp, BackUp, Unmount, MountLate, RollBack],
    &[BackUp, NextTenant, LoseNode, Recover],
    &[BackUp, SaveServers, Move, Write, LoseFormerNode, RestoreServers, Recover],
    &[BackUp, BackUp, Rot, Write, BackUp, RestoreNewest],
    &[BackUp, Write, BackUp, Write, BackUp, RollBack, LoseNode, Recover],
    &[Write, BackUp, Undo, Move, Expire, LoseNode, Recover],
    &[BackUp, Write, NextLeader, BackUp, LoseServer, LoseNode, Recover],
    &[SaveServers, Write, BackUp, Unmount, RestoreServers, LoseNode, Recover, Mount, Recover],
    &[BackUp, Write, RestoreNewest, TakeBack, LoseNode, Recover],
    &[BackUp, Write, CutOffNode, Recover, StartNodes, TakeBack],
    &[BackUp, Write, BackUp, SaveServers, RollBack, LoseNode, RestoreServers, Recover],
    &[BackUp, SaveServers, Move, Write, CutOffNode, RestoreServers, Recover, StartNodes, Recover],
    &[BackUp, Write, Move, LoseNode, Recover],
    &[BackUp, CutOffNode, RestoreNewest, StartNodes],
    &[BackUp, Write, BackUp, Write, RollBack, RollBack, RestoreKept],
    &[BackUp, Write, Recreate, LoseNode, Recover],
    &[BackUp, Write, BackUp, Write, BackUp, FillTarget, KeepOnlyLast, Write, BackUp, BackUp],
    &[AddCache, BackUp, CutOffNode, Recover, DropCache, StartNodes],
    &[BackUp, KeepOnlyLast, Write, InterruptPruning, Write, BackUp],
    &[AddCache, FillDisks, Move, FreeSpace, Move, LoseNode, Recover, DropCache],
    &[AddCache, BackUp, LoseNode, Recover, LoseNode, Recover, DropCache],
];
const STORIES_OF_SEED: usize = 3;

fn events(seed: u64) -> Vec<Event> {
    // The first seeds are the stories as they are, so that each reaches its end.
    if let Some(story) = STORIES.get(seed as usize) {
        return story.to_vec();
    }
    let mut random = StdRng::seed_from_u64(seed);
    let mut stories = STORIES;
    stories.shuffle(&mut random);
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
    println!("=== seed {seed}");
    CHOSEN.set(sabotage);
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    let mut successes = Vec::new();
    let all = async {
        let mut user = User::new(seed).await;
        for event in events(seed) {
            successes.extend(user.execute(event).await?.then_some(event));
        }
        user.conclude().await
    };
    match runtime.block_on(all) {
        Ok(()) => Ok(successes),
        Err(Breach(breach)) => Err(Breach(format!("seed {seed}, after {successes:?}: {breach}"))),
    }
}

#[test]
fn acknowledged_backups_can_be_restored_and_success_means_the_newest_data() {
    let number = |name, default| std::env::var(name).map_or(default, |number| number.parse().unwrap());
    let (first, count) = (number("FIRST_SEED", 0), number("VOLUME_SEEDS", STORIES.len() as u64));
    let (mut successes, mut breaches) = (BTreeSet::new(), Vec::new());
    for seed in first..first + count {
        match run(seed, None) {
            Ok(events) => successes.extend(events),
            Err(Breach(breach)) => breaches.push(breach),
        }
    }
    assert!(breaches.is_empty(), "breaches:\n{}", breaches.join("\n"));
    if first == 0 && count >= STORIES.len() as u64 {
        assert_eq!(successes, BTreeSet::from_iter(STORIES.concat()), "each event must have had its effect");
    }
}

#[test]
fn the_model_finds_each_deliberate_bug() {
    for (sabotage, story) in [
        (Sabotage::TargetTrusted, 0),
        (Sabotage::TenantsIgnored, 1),
        (Sabotage::OtherNodesIgnored, 2),
        (Sabotage::NothingReadBack, 3),
        (Sabotage::OriginsIgnored, 4),
    ] {
        let breach = run(story, Some(sabotage)).err();
        println!("{sabotage:?}: {}", breach.unwrap_or_else(|| panic!("{sabotage:?} was not found")).0);
    }
}
