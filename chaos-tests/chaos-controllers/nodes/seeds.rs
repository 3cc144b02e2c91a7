//! The plan of each seed. After the fixed cases, plans are random.

use std::ops::Range;
use std::time::Duration;

use super::plan::{FIRST_FAULT, Fault, Fencing, Host, Kind, Plan, SHAPES, Trial};
use super::{cases, fleet};
use crate::process::TICK;
use crate::rng::SimRng;

/// Caches of the controllers that may be stale.
const CACHES: [&str; 6] = ["leases", "nodes", "pods", "statefulsets", "replicasets", "deployments"];

/// Distance between the seeds whose plans have the Deployment `fleet`.
const FLEET_SEEDS: u64 = 20;

pub fn trials(seeds: Range<u64>) -> Vec<Trial> {
    let cases = cases::plans();
    let trial = |seed: u64| Trial {
        name: format!("seed {seed}"),
        arguments: format!("nodes --seeds 1 --seed {seed}"),
        seed,
        plan: cases.get(seed.wrapping_sub(1) as usize).cloned().unwrap_or_else(|| Plan::random(seed)),
    };
    seeds.map(trial).collect()
}

impl Plan {
    /// Returns a random plan. Most plans silence node 0 for about as long as a replacement takes. Further faults tend to
    /// affect the same node, and to begin or end together with another fault.
    fn random(seed: u64) -> Plan {
        let rng = &mut SimRng::new(seed, "plan");
        if seed.is_multiple_of(FLEET_SEEDS) {
            return random_fleet(rng);
        }
        let has_defaults = rng.per_mille(5);
        let mut plan = Plan {
            nodes: pick(rng, &[2, 2, 3, 3, 3, 4]),
            default_toleration_s: if has_defaults { 300 } else { 15 },
            toleration_s: if has_defaults { 300 } else { pick(rng, &[0, 0, 2, 2, 6, 20]) },
            grace_s: if has_defaults { 30 } else { pick(rng, &[1, 2, 6]) },
            policy: pick(rng, &["Parallel", "Parallel", "OrderedReady"]),
            has_bare_pod: rng.per_mille(200),
            has_volume: rng.per_mille(200),
            has_fleet: false,
            shape: rng.per_mille(400).then(|| pick(rng, &SHAPES)),
            startup_s: pick(rng, &[0, 0, 2, 7]),
            fencing: match rng.below(10) {
                0 => Fencing::PortClosed,
                1 | 2 => Fencing::Unrequested,
                _ => Fencing::Declared,
            },
            recurring: None,
            faults: Vec::new(),
        };
        if rng.per_mille(40) {
            return plan.with_random_recurring(rng);
        }
        let further = pick(rng, &[0, 1, 1, 1, 2, 2, 3]);
        let start = FIRST_FAULT + seconds(rng, 0, if further == 0 { 1 } else { 15 });
        let first = if rng.per_mille(750) {
            let kind = pick(rng, &[Kind::Isolated(0), Kind::Isolated(0), Kind::Mute(0), Kind::Deaf(0)]);
            let kind = if rng.per_mille(250) {
                pick(rng, &[Kind::PowerOff(0), Kind::IsolatedPair(0, 1)])
            } else {
                kind
            };
            let replacement = plan.toleration_s + plan.grace_s + 9;
            let duration = match rng.below(20) {
                0 | 1 => seconds(rng, replacement + 40, replacement + 60),
                2..=6 => seconds(rng, 3, replacement),
                _ => seconds(rng, replacement, replacement + 12),
            };
            Fault { kind, start, end: start + duration }
        } else {
            Fault { kind: plan.random_kind(rng), start, end: start + random_duration(rng) }
        };
        plan.faults.push(first);
        if plan.shape == Some("recreate") && rng.per_mille(500) {
            let start = first.start + seconds(rng, 0, 10);
            plan.faults.push(Fault { kind: Kind::Rollout, start, end: start + TICK });
        }
        for _ in 0..further {
            let fault = plan.further_fault(rng);
            plan.faults.push(fault);
        }
        plan
    }

    /// Replaces the faults by a long failure of node 0, and a small fault that recurs.
    fn with_random_recurring(mut self, rng: &mut SimRng) -> Plan {
        let (kind, length_s) =
            pick(rng, &[(Kind::Isolated(0), 44), (Kind::PowerOff(0), 44), (Kind::AgentDead(0), 74)]);
        let start = FIRST_FAULT + seconds(rng, 0, 10);
        self.faults = vec![Fault { kind, start, end: start + Duration::from_secs(length_s) }];
        let small = if self.nodes > 2 && rng.per_mille(700) { Kind::AgentHangs(2) } else { Kind::WriteStall };
        self.with_recurring(small, FIRST_FAULT + seconds(rng, 0, 20))
    }

    fn further_fault(&self, rng: &mut SimRng) -> Fault {
        let other = pick(rng, &self.faults);
        let kind = self.random_kind(rng);
        let duration = random_duration(rng);
        let jitter = seconds(rng, 0, 4);
        let near = |time: Duration| (time + jitter).saturating_sub(Duration::from_secs(2));
        let start = match rng.below(6) {
            0 => near(other.start),
            1 => near(other.end),
            2 | 3 => near(other.start).saturating_sub(duration),
            _ => other.start + seconds(rng, 0, (other.end - other.start).as_secs()),
        };
        let end = if rng.per_mille(200) { other.end.max(start + duration) } else { start + duration };
        let start = start.max(FIRST_FAULT);
        Fault { kind, start, end: end.max(start + TICK) }
    }

    fn random_kind(&self, rng: &mut SimRng) -> Kind {
        let nodes = self.nodes as u64;
        let node = if rng.per_mille(400) { 0 } else { rng.below(nodes) as usize };
        let other = (node + rng.between(1, nodes - 1) as usize) % self.nodes;
        let server = usize::from(rng.per_mille(250));
        let this = Host::Node(node);
        let that = pick(rng, &[Host::Server(server), Host::Node(other)]);
        match rng.below(36) {
            0..=2 => Kind::Isolated(node),
            3 => Kind::IsolatedPair(node, other),
            4 => Kind::NoServers(node),
            5 => pick(rng, &[Kind::Mute(node), Kind::Deaf(node)]),
            6 => pick(rng, &[Kind::OneWayCut(this, that), Kind::OneWayCut(that, this)]),
            7 => Kind::Delay(node, rng.between(50, 900)),
            8..=11 => Kind::AgentDead(node),
            12 => Kind::AgentHangs(node),
            13 => Kind::PowerOff(node),
            14 => Kind::Suspended(node),
            15 => pick(rng, &[Kind::OutOfService(node), Kind::NodeDeleted(node)]),
            16 => Kind::ControllersDead(server),
            17 => pick(rng, &[Kind::ControllersFrozen(server), Kind::NoQuorum(server)]),
            18..=20 => Kind::Outage,
            21 | 22 => Kind::StaleCache(Host::Server(server), pick(rng, &CACHES)),
            23 => Kind::StaleCache(this, pick(rng, &["nodes", "pods"])),
            24..=26 => {
                Kind::ClockStep(pick(rng, &[this, Host::Server(server)]), pick(rng, &[-3600, -30, 30, 3600]))
            }
            27 | 28 => Kind::WriteStall,
            29 | 30 => Kind::AgentStopped(node),
            31 => Kind::DiskLost(node),
            32 => Kind::DiskFull(node),
            33 => Kind::ClosedPort,
            34 => Kind::Deregistered(self.nodes - 1),
            _ => Kind::PodDeleted(node % 2),
        }
    }
}

/// Returns a plan in which a second node fails, or users change the Deployment, around the failover of the first.
fn random_fleet(rng: &mut SimRng) -> Plan {
    let scaled = Kind::FleetScaled(fleet::REPLICAS + rng.between(1, 3) as usize);
    let second = Kind::Isolated(2);
    let rollout = Kind::FleetRollout;
    let kinds =
        pick(rng, &[vec![second], vec![rollout], vec![rollout, scaled], vec![second, rollout, scaled]]);
    let others = Vec::from_iter(kinds.into_iter().map(|kind| (kind, rng.between(10, 28))));
    fleet::plan(rng.between(36, 50), &others)
}

fn pick<T: Clone>(rng: &mut SimRng, items: &[T]) -> T {
    rng.choose(items).expect("at least one item")
}

/// Returns a random multiple of [`TICK`] within these limits in seconds.
fn seconds(rng: &mut SimRng, shortest: u64, longest: u64) -> Duration {
    let per_second = Duration::from_secs(1).div_duration_f64(TICK).round() as u64;
    TICK * rng.between(shortest * per_second, longest * per_second) as u32
}

fn random_duration(rng: &mut SimRng) -> Duration {
    match rng.below(20) {
        0 => seconds(rng, 50, 75),
        1..=8 => seconds(rng, 1, 6),
        _ => seconds(rng, 6, 22),
    }
}
