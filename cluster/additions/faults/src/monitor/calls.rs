//! Results of repeated calls, and their summary. Pure.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::findings::Problem;

/// Failed calls that are less than this many seconds apart are shown together.
const BURST: f64 = 2.0;

/// One request.
#[derive(Clone, Debug)]
pub struct Call {
    /// Node from which it was sent; empty for this process.
    pub source: String,
    pub from: f64,
    pub to: f64,
    pub error: Option<String>,
}

/// Calls to one destination.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct CallSummary {
    pub name: String,
    pub calls: usize,
    pub failed: usize,
    /// Longest time in which all calls of one source failed.
    pub longest_gap: Option<Gap>,
    pub failures: Vec<Failures>,
}

/// Time from the beginning of a failed call to the end of the last one before a success.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Gap {
    pub from: f64,
    pub to: f64,
}

impl Gap {
    pub fn seconds(self) -> f64 {
        self.to - self.from
    }
}

/// Failed calls that are close together.
#[derive(Clone, Debug, Serialize)]
pub struct Failures {
    pub from: f64,
    pub to: f64,
    pub count: usize,
    pub sources: Vec<String>,
    /// Error of the first one.
    pub error: String,
}

impl CallSummary {
    pub fn new(name: &str, calls: &[Call]) -> CallSummary {
        CallSummary {
            name: name.to_owned(),
            calls: calls.len(),
            failed: calls.iter().filter(|call| call.error.is_some()).count(),
            longest_gap: gaps(calls).into_iter().max_by(|a, b| a.seconds().total_cmp(&b.seconds())),
            failures: failures(calls),
        }
    }

    /// Returns the longest gap as a problem, if it exceeds `limit` seconds.
    pub fn gap_above(&self, limit: f64) -> Option<Problem> {
        let gap = self.longest_gap.filter(|gap| gap.seconds() > limit)?;
        let text = format!("{} failed for {:.1} s; --max-gap is {limit} s", self.name, gap.seconds());
        Some(Problem::new(gap.from, "gap", text))
    }
}

fn in_order(calls: &[Call]) -> Vec<&Call> {
    let mut sorted: Vec<&Call> = calls.iter().collect();
    sorted.sort_by(|a, b| a.from.total_cmp(&b.from));
    sorted
}

/// Returns the times in which all calls of one source failed.
pub fn gaps(calls: &[Call]) -> Vec<Gap> {
    let mut gaps = Vec::new();
    let mut open = BTreeMap::<&str, Gap>::new();
    for call in in_order(calls) {
        let mut gap = open.remove(call.source.as_str());
        // A time without calls is not part of a gap.
        gaps.extend(gap.take_if(|gap| call.error.is_none() || call.from > gap.to + BURST));
        if call.error.is_some() {
            open.insert(&call.source, Gap { from: gap.map_or(call.from, |gap| gap.from), to: call.to });
        }
    }
    gaps.into_iter().chain(open.into_values()).collect()
}

/// Groups the failed calls.
pub fn failures(calls: &[Call]) -> Vec<Failures> {
    let mut groups: Vec<Failures> = Vec::new();
    for call in in_order(calls) {
        let Some(error) = &call.error else { continue };
        if groups.last().is_none_or(|last| call.from > last.to + BURST) {
            groups.push(Failures {
                from: call.from,
                to: call.to,
                count: 0,
                sources: Vec::new(),
                error: error.clone(),
            });
        }
        let Some(group) = groups.last_mut() else { continue };
        (group.to, group.count) = (group.to.max(call.to), group.count + 1);
        if !call.source.is_empty() && !group.sources.contains(&call.source) {
            group.sources.push(call.source.clone());
        }
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_and_groups_of_failures() {
        // One call a second; `x` fails after half a second.
        for (results, expected_gaps, expected_groups) in [
            ("....", vec![], vec![]),
            (".xx.", vec![(1.0, 2.5)], vec![2]),
            ("x.x....xx", vec![(0.0, 0.5), (2.0, 2.5), (7.0, 8.5)], vec![2, 2]),
        ] {
            let call = |(at, result): (usize, char)| {
                let error = (result == 'x').then(|| "refused".to_owned());
                Call { source: String::new(), from: at as f64, to: at as f64 + 0.5, error }
            };
            let mut calls: Vec<Call> = results.chars().enumerate().map(call).collect();
            calls.reverse();
            assert_eq!(gaps(&calls).iter().map(|gap| (gap.from, gap.to)).collect::<Vec<_>>(), expected_gaps);
            assert_eq!(failures(&calls).iter().map(|group| group.count).collect::<Vec<_>>(), expected_groups);
        }
    }
}
