//! Searches for the smallest schedule that still fails. Each attempt is a run on a new cluster, so there are few. Pure.

use faults::fault::Fault;

/// Longest time without a fault that is kept, in seconds.
const PAUSE_MAX: u64 = 15;

/// Returns the smallest schedule that was found to fail. `suspects` are the faults shortly before the violation; `fails` runs a
/// schedule, at most `attempts` times.
pub fn shrink(
    schedule: &[Fault],
    suspects: &[Fault],
    attempts: usize,
    mut fails: impl FnMut(&[Fault]) -> bool,
) -> Vec<Fault> {
    let mut best = schedule.to_vec();
    let mut tried = Vec::new();
    let mut attempt = |best: &mut Vec<Fault>, candidate: Vec<Fault>| {
        let is_new = !candidate.is_empty()
            && candidate != *best
            && !tried.contains(&candidate)
            && tried.len() < attempts;
        let is_better = is_new && fails(&without_pauses(&candidate));
        tried.extend(is_new.then(|| candidate.clone()));
        if is_better {
            *best = candidate;
        }
        is_better
    };
    attempt(&mut best, suspects.to_vec());
    // Delta debugging: removes halves, then quarters, down to single faults.
    let mut size = best.len().div_ceil(2);
    while size > 0 {
        let mut start = 0;
        while start < best.len() {
            let candidate = [&best[..start], &best[best.len().min(start + size)..]].concat();
            start += if attempt(&mut best, candidate) { 0 } else { size };
        }
        size = if size == 1 { 0 } else { size.div_ceil(2) };
    }
    if best == schedule { best } else { without_pauses(&best) }
}

/// Shortens the times without a fault. Overlaps stay as they are.
fn without_pauses(schedule: &[Fault]) -> Vec<Fault> {
    let mut removed = 0;
    let mut latest = 1;
    let shift = |fault: &Fault| {
        removed += (fault.at - removed).saturating_sub(latest);
        let at = fault.at - removed;
        latest = latest.max(at + fault.seconds + PAUSE_MAX);
        Fault { at, ..fault.clone() }
    };
    schedule.iter().map(shift).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_faults_that_cause_the_failure_remain() {
        let fault = |number: u64| Fault {
            at: 1 + 10 * number,
            kind: number.to_string(),
            hosts: vec![],
            seconds: 12,
            value: 0,
        };
        let schedule: Vec<Fault> = (0..20).map(fault).collect();
        for (causes, attempts, expected) in [
            (vec!["11", "12"], 8, vec![("11", 1), ("12", 11)]),
            (vec!["2", "12"], 40, vec![("2", 1), ("12", 28)]),
            (vec!["12"], 1, vec![("10", 1), ("11", 11), ("12", 21)]),
        ] {
            let mut runs = 0;
            let found = shrink(&schedule, &schedule[10..13], attempts, |candidate| {
                runs += 1;
                causes.iter().all(|cause| candidate.iter().any(|fault| fault.kind == *cause))
            });
            assert_eq!(
                found.iter().map(|fault| (fault.kind.as_str(), fault.at)).collect::<Vec<_>>(),
                expected
            );
            assert!(runs <= attempts);
        }
        assert_eq!(shrink(&schedule, &[], 0, |_| true), schedule);
    }
}
