//! Draws a schedule of overlapping faults from a seed. Pure.

use anyhow::{Result, bail, ensure};
use rand::rngs::Xoshiro256PlusPlus;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use crate::fault::{Fault, Kind, LEADER, Length, Resource, Target};

/// Ranges of durations in seconds, with their weights. They lie around the times of docs/operate/failures.md: 5 s, 10 s, 50 s, 350 s.
const DURATIONS: [((u64, u64), u32); 5] =
    [((1, 4), 20), ((5, 9), 20), ((12, 25), 45), ((55, 70), 12), ((360, 380), 3)];
/// Number of those for [`Length::Short`].
const SHORT: usize = 3;
/// Range of the time between the beginnings of two faults, in seconds.
const INTERVAL: (u64, u64) = (2, 24);
/// Probabilities that a fault hits the host of the previous one while that lasts, and that a server is the leader.
const SAME_HOST: f64 = 0.35;
const ON_LEADER: f64 = 0.5;
/// Time for the cluster to recover before and after a fault that overlaps no other, in seconds.
const RECOVERY: u64 = 10;

/// Names of a cluster's hosts.
#[derive(Clone, Debug)]
pub struct Hosts {
    pub servers: Vec<String>,
    pub nodes: Vec<String>,
}

impl Hosts {
    pub fn numbered(servers: u8, nodes: u8) -> Hosts {
        let names = |role: &str, count| (1..=count).map(|number| format!("{role}-{number}")).collect();
        Hosts { servers: names("server", servers), nodes: names("node", nodes) }
    }

    /// Gives the first nodes these names.
    pub fn with_node_names(mut self, names: &[String]) -> Hosts {
        self.nodes.iter_mut().zip(names).for_each(|(node, name)| node.clone_from(name));
        self
    }

    pub fn all(&self) -> Vec<String> {
        [&self.servers[..], &self.nodes[..]].concat()
    }

    fn candidates(&self, target: Target) -> Vec<String> {
        match target {
            Target::Server | Target::AllServers => self.servers.clone(),
            Target::Node | Target::AllNodes => self.nodes.clone(),
            Target::Host | Target::Link | Target::AllHosts | Target::Cluster => self.all(),
        }
    }
}

/// Returns the kinds with these names; all without names.
pub fn select<'a, I>(kinds: &[&'a Kind<I>], names: &[String]) -> Result<Vec<&'a Kind<I>>> {
    if let Some(unknown) = names.iter().find(|name| kinds.iter().all(|kind| kind.name != *name)) {
        let known: Vec<&str> = kinds.iter().map(|kind| kind.name).collect();
        bail!("unknown fault {unknown:?}: must be one of {}", known.join(", "));
    }
    Ok(kinds
        .iter()
        .copied()
        .filter(|kind| names.is_empty() || names.iter().any(|n| n == kind.name))
        .collect())
}

/// Returns an error if the schedule has an unknown kind, or hosts that do not fit its kind or the cluster.
pub fn validate<I>(schedule: &[Fault], kinds: &[&Kind<I>], hosts: &Hosts) -> Result<()> {
    for fault in schedule {
        let target = select(kinds, std::slice::from_ref(&fault.kind))?[0].target;
        let allowed = hosts.candidates(target);
        let count = match target {
            Target::Server | Target::Node | Target::Host => 1,
            Target::Link => 2,
            Target::AllServers | Target::AllNodes | Target::AllHosts => allowed.len(),
            Target::Cluster => 0,
        };
        let is_allowed = |host: &String| allowed.contains(host) || (host == LEADER && target != Target::Node);
        ensure!(
            fault.hosts.len() == count && fault.hosts.iter().all(is_allowed),
            "invalid hosts of {} at {} s: must be {count} of {}",
            fault.kind,
            fault.at,
            allowed.join(", ")
        );
    }
    Ok(())
}

/// Draws faults that end within `seconds`. Each kind occurs once before any is repeated.
pub fn draw<I>(seed: u64, seconds: u64, kinds: &[&Kind<I>], hosts: &Hosts) -> Vec<Fault> {
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
    let mut schedule = Vec::<Fault>::new();
    let mut round = Vec::new();
    let mut at = 1;
    while at < seconds {
        if round.is_empty() {
            round.extend(kinds.iter().filter(|kind| !hosts.candidates(kind.target).is_empty()));
            round.shuffle(&mut rng);
        }
        let Some::<&&Kind<I>>(kind) = round.pop() else { break };
        if kind.uses == Resource::Everything {
            let free = schedule.iter().map(|fault| fault.at + fault.seconds + RECOVERY).max().unwrap_or(0);
            // A long fault would leave the time until its end unused.
            if free >= seconds.min(at + 3 * RECOVERY) {
                at += 1;
                continue;
            }
            at = at.max(free);
        }
        let previous = schedule.last().filter(|fault| fault.at + fault.seconds > at);
        let fault = Fault {
            at,
            kind: kind.name.to_owned(),
            hosts: draw_hosts(&mut rng, kind.target, hosts, previous),
            seconds: draw_duration(&mut rng, kind.length, seconds - at),
            value: kind.values.choose(&mut rng).copied().unwrap_or_else(|| rng.random_range(0..1000)),
        };
        at += match kind.uses {
            Resource::Everything => fault.seconds + RECOVERY,
            _ => rng.random_range(INTERVAL.0..=INTERVAL.1),
        };
        schedule.push(fault);
    }
    schedule
}

fn draw_hosts(
    rng: &mut Xoshiro256PlusPlus,
    target: Target,
    hosts: &Hosts,
    previous: Option<&Fault>,
) -> Vec<String> {
    let mut candidates = hosts.candidates(target);
    candidates.shuffle(rng);
    match target {
        Target::Cluster => Vec::new(),
        Target::AllServers | Target::AllNodes | Target::AllHosts => candidates,
        Target::Link => candidates.into_iter().take(2).collect(),
        Target::Server | Target::Node | Target::Host => {
            let same =
                previous.and_then(|fault| fault.hosts.first()).filter(|host| candidates.contains(host));
            let host = match same.filter(|_| rng.random_bool(SAME_HOST)) {
                Some(same) => same,
                None if hosts.servers.contains(&candidates[0]) && rng.random_bool(ON_LEADER) => LEADER,
                None => &candidates[0],
            };
            vec![host.to_owned()]
        }
    }
}

fn draw_duration(rng: &mut Xoshiro256PlusPlus, length: Length, left: u64) -> u64 {
    let ranges = match length {
        Length::Instant => return 0,
        Length::Short => &DURATIONS[..SHORT],
        Length::Any => &DURATIONS[..],
    };
    let fitting = &ranges[..ranges.iter().take_while(|((shortest, _), _)| *shortest <= left).count()];
    let chosen = fitting.choose_weighted(rng, |(_, weight)| *weight);
    chosen.map_or(0, |((shortest, longest), _)| rng.random_range(*shortest..=left.min(*longest)))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::inject::KINDS;

    #[test]
    fn a_seed_gives_one_valid_schedule_with_all_kinds() {
        let kinds: Vec<_> = KINDS.iter().collect();
        for (seed, hosts) in (0..50).zip([Hosts::numbered(3, 3), Hosts::numbered(1, 1)].iter().cycle()) {
            let schedule = draw(seed, 1200, &kinds, hosts);
            assert_eq!(schedule, draw(seed, 1200, &kinds, hosts));
            assert_ne!(schedule, draw(seed + 1, 1200, &kinds, hosts));
            validate(&schedule, &kinds, hosts).unwrap();
            assert!(schedule.iter().all(|fault| fault.at + fault.seconds <= 1200));
            assert!(
                schedule.windows(2).any(|pair| pair[1].at < pair[0].at + pair[0].seconds),
                "faults overlap"
            );
            assert_eq!(schedule.iter().map(|fault| &fault.kind).collect::<BTreeSet<_>>().len(), kinds.len());
        }
    }

    #[test]
    fn an_exclusive_fault_overlaps_no_other() {
        let alone = Kind { name: "alone", uses: Resource::Everything, length: Length::Short, ..KINDS[0] };
        let mut count = 0;
        for seed in 0..50 {
            let schedule = draw(seed, 300, &[&alone, &KINDS[0], &KINDS[1]], &Hosts::numbered(3, 3));
            for fault in schedule.iter().filter(|fault| fault.kind == "alone") {
                let overlaps = |other: &&Fault| {
                    other.at <= fault.at + fault.seconds && fault.at <= other.at + other.seconds
                };
                assert_eq!(schedule.iter().filter(overlaps).count(), 1, "{schedule:?}");
                count += 1;
            }
        }
        assert!(count > 50);
    }

    #[test]
    fn invalid_schedules_are_refused() {
        let kinds: Vec<_> = KINDS.iter().collect();
        for (kind, hosts, expected) in [
            ("kill", vec![], "unknown fault \"kill\": must be one of kill-server"),
            ("kill-agent", vec!["leader"], "must be 1 of node-1, node-2"),
            ("kill-agent", vec!["node-3"], "invalid hosts of kill-agent at 4 s"),
            ("cut-link", vec!["node-1"], "must be 2 of"),
        ] {
            let hosts = hosts.into_iter().map(str::to_owned).collect();
            let fault = Fault { at: 4, kind: kind.to_owned(), hosts, seconds: 1, value: 0 };
            let error = validate(&[fault], &kinds, &Hosts::numbered(3, 2)).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
