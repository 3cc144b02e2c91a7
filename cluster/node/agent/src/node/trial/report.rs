//! Turns the results of trials into conditions, events and the readiness of a new node. Pure.

use api::accessors::Conditions;
use k8s_openapi::api::core::v1::NodeStatus;
use rules::trials::{MACHINE_PROBLEM, Outcome, POD_NETWORK_PROBLEM, REMEDY_SEPARATOR, Trial, blames_others};

/// Number of failed rounds in a row that make a problem.
const FAILED_ROUNDS: u32 = 3;

/// Conclusion from the rounds of one group of trials.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Verdict {
    #[default]
    Pending,
    Fine,
    /// The message stays while the same trials fail, so that a lasting problem causes no writes.
    Problem {
        names: Vec<String>,
        message: String,
    },
}

impl Verdict {
    /// Returns whether the trials have a result that shows no fault of this node.
    fn clears_node(&self) -> bool {
        match self {
            Verdict::Pending => false,
            Verdict::Fine => true,
            Verdict::Problem { names, .. } => names.iter().all(|name| blames_others(name)),
        }
    }
}

/// Counts the failed rounds that contradict a verdict.
#[derive(Default)]
pub struct Rounds {
    pub verdict: Verdict,
    failures: u32,
}

impl Rounds {
    pub fn record(&mut self, trials: &[Trial]) {
        let failed: Vec<&Trial> = trials.iter().filter(|trial| trial.outcome == Outcome::Failed).collect();
        let names: Vec<String> = failed.iter().map(|trial| trial.name.clone()).collect();
        let is_known = matches!(&self.verdict, Verdict::Problem { names: known, .. } if *known == names);
        self.failures = if failed.is_empty() || is_known { 0 } else { self.failures + 1 };
        if failed.is_empty() {
            self.verdict = Verdict::Fine;
        } else if self.failures == FAILED_ROUNDS {
            let causes: Vec<&str> = failed.iter().map(|trial| trial.message.as_str()).collect();
            let mut remedies: Vec<&str> = failed.iter().map(|trial| trial.remedy.as_str()).collect();
            remedies.dedup();
            let message = [causes.join("; "), remedies.join(". ")].join(REMEDY_SEPARATOR);
            *self = Rounds { verdict: Verdict::Problem { names, message }, failures: 0 };
        }
    }

    /// Returns whether a failure waits for its confirmation.
    pub fn is_in_doubt(&self) -> bool {
        self.failures > 0
    }
}

/// State of all trials of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrialReport {
    pub machine: Verdict,
    pub network: Verdict,
    /// The node has never passed its trials, and has never been Ready.
    pub is_new: bool,
}

/// Type, status, reason and message.
type Condition<'a> = (&'a str, (&'a str, &'a str, String));

impl TrialReport {
    /// Applies a change of a verdict. Returns whether the report differs.
    pub fn update(&mut self, change: impl FnOnce(&mut TrialReport)) -> bool {
        let before = self.clone();
        change(self);
        self.is_new &= !self.machine.clears_node() || !self.network.clears_node();
        *self != before
    }

    /// Returns the reason why the node cannot become Ready. `known` is its status in the API.
    pub fn obstacle(&self, known: &NodeStatus) -> Option<String> {
        if !self.is_new || active(known, "Ready").is_some() {
            return None;
        }
        Some(match (&self.machine, &self.network) {
            (Verdict::Problem { message, .. }, _) | (_, Verdict::Problem { message, .. }) => message.clone(),
            _ => "the trials of the new node have not passed yet".to_owned(),
        })
    }

    /// Returns both conditions. Those of `known` stay until a restarted agent has its own verdict.
    pub fn conditions<'a>(&self, known: &'a NodeStatus) -> [Condition<'a>; 2] {
        [(MACHINE_PROBLEM, &self.machine), (POD_NETWORK_PROBLEM, &self.network)].map(|(kind, verdict)| {
            let state = match (verdict, known.condition(kind)) {
                (Verdict::Fine, _) => ("False", "NoTrialFailed", "no trial has failed".to_owned()),
                (Verdict::Problem { message, .. }, _) => ("True", "TrialFailed", message.clone()),
                (Verdict::Pending, None) => {
                    ("Unknown", "NotTried", "the trials have no result yet".to_owned())
                }
                (Verdict::Pending, Some(old)) => (
                    old.status.as_str(),
                    old.reason.as_deref().unwrap_or_default(),
                    old.message.clone().unwrap_or_default(),
                ),
            };
            (kind, state)
        })
    }
}

/// Returns the events for problems that begin, change or end: a flag for warnings, the reason and the message.
pub fn problem_events(before: &NodeStatus, now: &NodeStatus) -> Vec<(bool, String, String)> {
    let event = |kind: &str| match (active(before, kind), active(now, kind)) {
        (old, new) if old == new => None,
        (_, Some(message)) => Some((true, kind.to_owned(), message.to_owned())),
        (_, None) => Some((false, format!("{kind}Resolved"), "No trial fails".to_owned())),
    };
    [MACHINE_PROBLEM, POD_NETWORK_PROBLEM].into_iter().filter_map(event).collect()
}

/// Returns the message of a condition that is True.
fn active<'a>(status: &'a NodeStatus, kind: &str) -> Option<&'a str> {
    let condition = status.condition_with(kind, "True")?;
    Some(condition.message.as_deref().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn one_unreachable_peer_is_reported_but_holds_up_no_node() {
        use rules::trials::{DNS, ONE_NODE, OTHER_NODES};
        for (names, waits) in
            [(vec![ONE_NODE], false), (vec![OTHER_NODES], true), (vec![DNS, ONE_NODE], true)]
        {
            let names = names.into_iter().map(str::to_owned).collect();
            let mut report = TrialReport { machine: Verdict::Fine, network: Verdict::Pending, is_new: true };
            report.update(|report| report.network = Verdict::Problem { names, message: String::new() });
            let known = NodeStatus::default();
            assert_eq!(report.obstacle(&known).is_some(), waits, "{report:?}");
            assert_eq!(report.conditions(&known)[1].1.0, "True");
        }
    }

    #[test]
    fn only_repeated_failures_are_problems_and_only_new_nodes_wait() {
        for seed in 0..200 {
            let mut random = StdRng::seed_from_u64(seed);
            let mut report = TrialReport { is_new: random.random_bool(0.5), ..TrialReport::default() };
            let mut has_passed = !report.is_new;
            let mut rounds: [Rounds; 2] = Default::default();
            // Failures in a row of each group; `None` before its first round.
            let mut failures = [None::<u32>; 2];
            for step in 0..100 {
                if random.random_bool(0.05) {
                    report = TrialReport { is_new: report.is_new, ..TrialReport::default() };
                    rounds = Default::default();
                    failures = [None; 2];
                }
                let group = usize::from(random.random_bool(0.5));
                let (trial, count) = match random.random_range(0..8) {
                    0 => (Trial::passed("a", ""), 0),
                    1 => (Trial::skipped("a", ""), 0),
                    _ => (Trial::failed("a", format!("error {step}"), ""), failures[group].unwrap_or(0) + 1),
                };
                failures[group] = Some(count);
                rounds[group].record(&[trial]);
                let has_changed = report.update(|report| {
                    report.machine = rounds[0].verdict.clone();
                    report.network = rounds[1].verdict.clone();
                });
                has_passed |= rounds.iter().all(|own| own.verdict == Verdict::Fine);
                let known = NodeStatus::default();
                assert_eq!(
                    report.conditions(&known)[group].1.0 == "True",
                    count >= FAILED_ROUNDS,
                    "seed {seed}"
                );
                assert!(!has_changed || count == 0 || count == FAILED_ROUNDS, "seed {seed}");
                assert_eq!(report.obstacle(&known).is_none(), has_passed, "seed {seed}");
            }
        }
    }
}
