//! Eviction thresholds and their settings, in the syntax of the kubelet's options.

use std::collections::BTreeMap;
use std::time::Duration;

use api::formats::settings;

/// Eviction signal: a monitored resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Signal {
    /// Available memory of the machine.
    MemoryAvailable,
    /// Memory that is left below the limit of all pods together.
    AllocatableMemoryAvailable,
    /// File system of the agent's data directory: logs, volumes.
    NodeFsAvailable,
    NodeFsInodesFree,
    /// File system of images and writable container layers.
    ImageFsAvailable,
    ImageFsInodesFree,
    /// Available process ids (processes and threads).
    PidAvailable,
}

use Signal::*;

impl Signal {
    /// In the order in which shortages are handled.
    pub const ALL: [Signal; 7] = [
        MemoryAvailable,
        AllocatableMemoryAvailable,
        NodeFsAvailable,
        NodeFsInodesFree,
        ImageFsAvailable,
        ImageFsInodesFree,
        PidAvailable,
    ];

    /// Name in options and metrics.
    pub fn name(self) -> &'static str {
        match self {
            MemoryAvailable => "memory.available",
            AllocatableMemoryAvailable => "allocatableMemory.available",
            NodeFsAvailable => "nodefs.available",
            NodeFsInodesFree => "nodefs.inodesFree",
            ImageFsAvailable => "imagefs.available",
            ImageFsInodesFree => "imagefs.inodesFree",
            PidAvailable => "pid.available",
        }
    }

    fn parse(name: &str) -> Result<Signal, String> {
        Signal::ALL.into_iter().find(|s| s.name() == name).ok_or_else(|| {
            let known = Signal::ALL.map(Signal::name).join(", ");
            format!("{name:?} is not an eviction signal: use one of {known}")
        })
    }

    /// Name of the scarce resource in messages.
    pub fn resource(self) -> &'static str {
        match self {
            MemoryAvailable | AllocatableMemoryAvailable => "memory",
            NodeFsAvailable | ImageFsAvailable => "ephemeral-storage",
            NodeFsInodesFree | ImageFsInodesFree => "inodes",
            PidAvailable => "pids",
        }
    }

    pub fn is_disk(self) -> bool {
        !matches!(self, MemoryAvailable | AllocatableMemoryAvailable | PidAvailable)
    }
}

/// Amount: units, or a percentage of the capacity.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Amount {
    Units(u64),
    Percent(f64),
}

impl Amount {
    /// `100Mi` or `10%`.
    pub fn parse(text: &str) -> Result<Amount, String> {
        if let Some(share) = text.strip_suffix('%') {
            let share: f64 = share.parse().map_err(|_| format!("{text:?} is not a percentage"))?;
            return match (0.0..=100.0).contains(&share) {
                true => Ok(Amount::Percent(share)),
                false => Err(format!("{text:?} is not between 0% and 100%")),
            };
        }
        settings::size(text).map(Amount::Units).map_err(|error| format!("{error}, or a percentage"))
    }

    /// Converts to units for a given capacity.
    pub fn of(self, capacity: u64) -> u64 {
        match self {
            Amount::Units(units) => units,
            Amount::Percent(share) => (capacity as f64 * share / 100.0) as u64,
        }
    }
}

/// Pods are evicted if less than `minimum` is available for at least `grace`, until `reclaim` more than that is
/// available.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Threshold {
    pub signal: Signal,
    pub minimum: Amount,
    /// Zero for a hard threshold: pods are killed at once. Otherwise they get a grace period.
    pub grace: Duration,
    pub reclaim: Amount,
}

/// Eviction settings.
#[derive(Clone, Debug, PartialEq)]
pub struct Eviction {
    pub thresholds: Vec<Threshold>,
    /// Time without a shortage after which a node condition is reset.
    pub transition: Duration,
    /// Longest grace period of pods evicted under soft thresholds, in seconds.
    pub max_grace_s: i64,
    /// Check interval while the node is healthy.
    pub check_interval: Duration,
}

impl Eviction {
    /// Applies the hard threshold of the machine's memory to the memory of all pods, too.
    pub(super) fn enforce_allocatable(&mut self) {
        let hard = self.thresholds.iter().copied().find(|t| t.signal == MemoryAvailable && t.grace.is_zero());
        self.thresholds.extend(hard.map(|hard| Threshold { signal: AllocatableMemoryAvailable, ..hard }));
    }
}

impl Default for Eviction {
    /// Kubernetes' defaults.
    fn default() -> Self {
        let hard = [
            (MemoryAvailable, Amount::Units(100 << 20)),
            (NodeFsAvailable, Amount::Percent(10.0)),
            (NodeFsInodesFree, Amount::Percent(5.0)),
            (ImageFsAvailable, Amount::Percent(15.0)),
            (ImageFsInodesFree, Amount::Percent(5.0)),
        ];
        let hard = hard.map(|(signal, minimum)| Threshold {
            signal,
            minimum,
            grace: Duration::ZERO,
            reclaim: Amount::Units(0),
        });
        Eviction {
            thresholds: hard.into(),
            transition: Duration::from_secs(300),
            max_grace_s: 0,
            check_interval: Duration::from_secs(10),
        }
    }
}

/// Eviction settings as options: lists of `SIGNAL<AMOUNT` and `SIGNAL=VALUE`.
#[derive(Clone, Debug, Default)]
pub struct EvictionOptions {
    /// `memory.available<100Mi`. Replaces all default thresholds.
    pub hard: Vec<String>,
    pub soft: Vec<String>,
    /// `memory.available=90s`. Required for every soft threshold.
    pub soft_grace: Vec<String>,
    /// `nodefs.available=1Gi`
    pub minimum_reclaim: Vec<String>,
    pub max_grace_s: i64,
    /// `5m`
    pub transition: Option<String>,
}

impl EvictionOptions {
    /// # Errors
    /// Names the invalid setting.
    pub fn read(&self) -> Result<Eviction, String> {
        let reclaim = pairs(&self.minimum_reclaim, '=', Amount::parse)?;
        let duration = |text: &str| settings::duration(text).map_err(|error| error.to_string());
        let grace = pairs(&self.soft_grace, '=', duration)?;
        let mut eviction = Eviction { max_grace_s: self.max_grace_s, ..Eviction::default() };
        if let Some(text) = &self.transition {
            eviction.transition = duration(text)?;
        }
        if !self.hard.is_empty() {
            eviction.thresholds.clear();
            for (signal, minimum) in pairs(&self.hard, '<', Amount::parse)? {
                let grace = Duration::ZERO;
                eviction.thresholds.push(Threshold { signal, minimum, grace, reclaim: Amount::Units(0) });
            }
        }
        for (signal, minimum) in pairs(&self.soft, '<', Amount::parse)? {
            let name = signal.name();
            let grace = grace.get(&signal).copied().filter(|g| !g.is_zero());
            let grace = grace
                .ok_or_else(|| format!("the soft threshold of {name} needs a grace period: {name}=90s"))?;
            eviction.thresholds.push(Threshold { signal, minimum, grace, reclaim: Amount::Units(0) });
        }
        // For a kubelet, 100% disables a threshold.
        eviction.thresholds.retain(|threshold| threshold.minimum != Amount::Percent(100.0));
        for threshold in &mut eviction.thresholds {
            if let Some(amount) = reclaim.get(&threshold.signal) {
                threshold.reclaim = *amount;
            }
        }
        Ok(eviction)
    }
}

fn pairs<T>(
    list: &[String],
    sign: char,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<BTreeMap<Signal, T>, String> {
    let one = |text: &String| {
        let (name, value) =
            text.split_once(sign).ok_or_else(|| format!("{text:?} is not SIGNAL{sign}VALUE"))?;
        Ok((Signal::parse(name.trim())?, parse(value.trim())?))
    };
    list.iter()
        .flat_map(|text| text.split(',').map(str::to_owned).collect::<Vec<_>>())
        .map(|t| one(&t))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(hard: &[&str], soft: &[&str], grace: &[&str], reclaim: &[&str]) -> Result<Eviction, String> {
        let owned = |list: &[&str]| list.iter().map(|s| s.to_string()).collect();
        let options = EvictionOptions {
            hard: owned(hard),
            soft: owned(soft),
            soft_grace: owned(grace),
            minimum_reclaim: owned(reclaim),
            ..EvictionOptions::default()
        };
        options.read()
    }

    #[test]
    fn options_are_those_of_the_kubelet() {
        assert_eq!(options(&[], &[], &[], &[]).unwrap(), Eviction::default());
        assert!(options(&["nodefs.available<100%"], &[], &[], &[]).unwrap().thresholds.is_empty());
        let read = options(
            &["memory.available<200Mi,nodefs.available<5%"],
            &["memory.available<1Gi"],
            &["memory.available=1m30s"],
            &["nodefs.available=2Gi"],
        )
        .unwrap();
        let threshold = |signal, minimum, grace, reclaim| Threshold {
            signal,
            minimum,
            grace: Duration::from_secs(grace),
            reclaim: Amount::Units(reclaim),
        };
        let expected = [
            threshold(MemoryAvailable, Amount::Units(200 << 20), 0, 0),
            threshold(NodeFsAvailable, Amount::Percent(5.0), 0, 2 << 30),
            threshold(MemoryAvailable, Amount::Units(1 << 30), 90, 0),
        ];
        assert_eq!(read.thresholds, expected);
        let with_transition =
            EvictionOptions { transition: Some("30s".into()), ..EvictionOptions::default() };
        assert_eq!(with_transition.read().unwrap().transition, Duration::from_secs(30));
        let invalid = [
            (options(&["memory<1Gi"], &[], &[], &[]), "\"memory\" is not an eviction signal"),
            (options(&["memory.available=1Gi"], &[], &[], &[]), "is not SIGNAL<VALUE"),
            (options(&["memory.available<101%"], &[], &[], &[]), "between 0% and 100%"),
            (options(&[], &["memory.available<1Gi"], &[], &[]), "needs a grace period"),
        ];
        for (read, expected) in invalid {
            let error = read.unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
