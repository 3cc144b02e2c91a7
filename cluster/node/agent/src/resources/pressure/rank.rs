//! Order of eviction, and the eviction message. Pure.

use std::cmp::{Ordering, Reverse};

use api::formats::quantity::{Format, Quantity};

use super::plan::Observed;
use super::threshold::{Signal, Threshold};

/// Resource usage and requests of a pod. `None`: unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub uid: String,
    pub name: String,
    /// Memory request in `spec.resources`.
    pub pod_level_memory: Option<String>,
    /// Never evicted.
    pub critical: bool,
    pub priority: i32,
    /// `terminationGracePeriodSeconds`
    pub grace_s: i64,
    pub memory: Amounts,
    /// Bytes written: root file systems, logs, volumes.
    pub disk: Amounts,
    /// Number of files; there are no requests for these.
    pub inodes: Option<u64>,
    pub pids: Option<u64>,
    pub containers: Vec<ContainerUsage>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amounts {
    pub used: Option<u64>,
    pub requested: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ContainerUsage {
    pub name: String,
    pub memory: Amounts,
    pub disk: Amounts,
}

/// Selects the pod to evict: those that exceed their requests first, then by ascending priority, then by how far they
/// exceed their request.
pub fn first(signal: Signal, pods: &[Usage]) -> Option<&Usage> {
    pods.iter().filter(|p| !p.critical).min_by(|a, b| order(signal, a, b))
}

fn order(signal: Signal, a: &Usage, b: &Usage) -> Ordering {
    let key = |p: &Usage| {
        let amounts = match signal.resource() {
            "memory" => p.memory,
            "inodes" => Amounts { used: p.inodes, requested: 0 },
            "pids" => Amounts { used: p.pids, requested: 0 },
            _ => p.disk,
        };
        let excess = amounts.used.map(|used| i128::from(used) - i128::from(amounts.requested));
        // Every pod has processes: under PID pressure, priority alone decides first.
        let within_request = signal != Signal::PidAvailable && excess.is_some_and(|e| e <= 0);
        // A pod without statistics comes before all others; under PID pressure, before those of its priority.
        (
            excess.is_some() || signal == Signal::PidAvailable,
            within_request,
            p.priority,
            excess.is_some(),
            Reverse(excess),
        )
    };
    key(a).cmp(&key(b))
}

/// Eviction message for `pod`, in the kubelet's wording.
pub fn message(threshold: &Threshold, seen: Observed, pod: &Usage) -> String {
    let resource = threshold.signal.resource();
    let mut text = format!("The node was low on resource: {resource}. ");
    let binary = !matches!(resource, "inodes" | "pids");
    let minimum = quantity(threshold.minimum.of(seen.capacity), binary);
    let available = quantity(seen.available, binary);
    text.push_str(&format!("Threshold quantity: {minimum}, available: {available}. "));
    if let ("memory", Some(requested), Some(used)) = (resource, &pod.pod_level_memory, pod.memory.used) {
        let used = quantity(used, true);
        text.push_str(&format!(
            "Pod {} was using {used}, request is {requested}, has larger consumption of memory. ",
            pod.name
        ));
    }
    for c in &pod.containers {
        let amounts = match resource {
            "memory" => c.memory,
            "ephemeral-storage" => c.disk,
            _ => continue,
        };
        if let Some(used) = amounts.used.filter(|used| *used > amounts.requested) {
            let used = quantity(used, true);
            let requested = quantity(amounts.requested, true);
            text.push_str(&format!(
                "Container {} was using {used}, request is {requested}, has larger consumption of {resource}. ",
                c.name
            ));
        }
    }
    text
}

/// Formats an amount as the API does: `100Mi`, `57232Ki`.
pub fn quantity(amount: u64, binary: bool) -> String {
    let units = i64::try_from(amount).unwrap_or(i64::MAX);
    Quantity::from_units(units, if binary { Format::Binary } else { Format::Decimal }).to_string()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::threshold::Amount;
    use super::*;

    fn pod(uid: &str, priority: i32, used: Option<u64>, requested: u64) -> Usage {
        let amounts = Amounts { used, requested };
        Usage {
            uid: uid.into(),
            priority,
            memory: amounts,
            disk: amounts,
            inodes: used,
            pids: used,
            ..Usage::default()
        }
    }

    #[test]
    fn pods_above_their_requests_and_with_low_priority_are_evicted_first() {
        let within = pod("within", 0, Some(10), 10);
        let above = pod("above", 5, Some(11), 10);
        let far = pod("far", 5, Some(30), 10);
        let critical = Usage { critical: true, ..pod("critical", 0, Some(1000), 0) };
        let unknown = pod("unknown", 9, None, 0);
        use Signal::{ImageFsInodesFree, MemoryAvailable, NodeFsAvailable, PidAvailable};
        let cases = [
            (MemoryAvailable, vec![&within, &above, &far, &critical], Some("far")),
            (NodeFsAvailable, vec![&within, &above], Some("above")),
            (MemoryAvailable, vec![&within, &unknown, &far], Some("unknown")),
            // There are no requests for inodes or PIDs.
            (ImageFsInodesFree, vec![&within, &above, &far], Some("within")),
            (PidAvailable, vec![&far, &above, &within], Some("within")),
            (PidAvailable, vec![&unknown, &far], Some("far")),
            (PidAvailable, vec![&above, &far], Some("far")),
            (MemoryAvailable, vec![&critical], None),
        ];
        for (signal, pods, expected) in cases {
            let pods: Vec<Usage> = pods.into_iter().cloned().collect();
            assert_eq!(first(signal, &pods).map(|p| p.uid.as_str()), expected, "{signal:?} {pods:?}");
        }
    }

    #[test]
    fn messages_are_those_of_the_kubelet() {
        let threshold = Threshold {
            signal: Signal::MemoryAvailable,
            minimum: Amount::Units(100 << 20),
            grace: Duration::ZERO,
            reclaim: Amount::Units(0),
        };
        let container = |name: &str, used, requested| ContainerUsage {
            name: name.into(),
            memory: Amounts { used: Some(used), requested },
            disk: Amounts::default(),
        };
        let containers = vec![container("a", 12 << 20, 0), container("b", 5, 10)];
        let pod = Usage { containers, ..Usage::default() };
        let seen = Observed { available: 57232 << 10, capacity: 8 << 30 };
        assert_eq!(
            message(&threshold, seen, &pod),
            "The node was low on resource: memory. Threshold quantity: 100Mi, available: 57232Ki. \
             Container a was using 12Mi, request is 0, has larger consumption of memory. "
        );
        let pids = Threshold { signal: Signal::PidAvailable, minimum: Amount::Percent(10.0), ..threshold };
        let seen = Observed { available: 1500, capacity: 32768 };
        assert_eq!(
            message(&pids, seen, &pod),
            "The node was low on resource: pids. Threshold quantity: 3276, available: 1500. "
        );
    }
}
