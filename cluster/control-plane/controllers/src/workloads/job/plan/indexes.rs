//! Indexes of an Indexed Job: text format of index sets, and failure counts passed from pod to pod.

use api::accessors::Annotated;
use k8s_openapi::api::core::v1::Pod;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

pub(super) const INDEX_KEY: &str = "batch.kubernetes.io/job-completion-index";
const FAILURES_KEY: &str = "batch.kubernetes.io/job-index-failure-count";
const IGNORED_KEY: &str = "batch.kubernetes.io/job-index-ignored-failure-count";

/// State of the indexes of a Job.
#[derive(Default)]
pub(super) struct Indexes {
    pub completed: BTreeSet<i32>,
    /// Indexes that are not retried; only with `backoffLimitPerIndex`.
    pub failed: BTreeSet<i32>,
    /// Last failed pod of each index that will be retried. Its finalizer is kept until it has a replacement, because
    /// only the pod stores how often its index has failed.
    pub last_failures: BTreeMap<i32, Arc<Pod>>,
}

/// Number of failures of an index before a pod was created for it.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Failures {
    pub counted: i32,
    /// Failures that the `podFailurePolicy` ignores. They count for the backoff, too.
    pub ignored: i32,
}

impl Failures {
    /// Reads the annotations of a pod; invalid numbers count as 0.
    pub fn from_annotations(pod: &Pod) -> Self {
        let read = |key: &str| -> i32 {
            let number = pod.metadata.annotation(key).and_then(|text| text.parse::<i32>().ok());
            number.unwrap_or(0).max(0)
        };
        Self { counted: read(FAILURES_KEY), ignored: read(IGNORED_KEY) }
    }

    /// Returns the numbers with one more failure, which counts or is ignored.
    pub fn add(self, counts: bool) -> Self {
        match counts {
            true => Self { counted: self.counted.saturating_add(1), ..self },
            false => Self { ignored: self.ignored.saturating_add(1), ..self },
        }
    }

    pub fn total(self) -> i32 {
        self.counted.saturating_add(self.ignored)
    }

    pub fn annotate(self, annotations: &mut BTreeMap<String, String>) {
        annotations.insert(FAILURES_KEY.into(), self.counted.to_string());
        if self.ignored > 0 {
            annotations.insert(IGNORED_KEY.into(), self.ignored.to_string());
        }
    }
}

pub(super) fn index_of(pod: &Pod) -> Option<i32> {
    pod.metadata.annotation(INDEX_KEY)?.parse().ok()
}

/// Parses `1,3-5,7`; ignores indexes that are not below `end`.
pub(super) fn parse_indexes(text: &str, end: i32) -> BTreeSet<i32> {
    parse_ranges(text, end).into_iter().flatten().collect()
}

/// Like [`parse_indexes`], but returns ranges in ascending order, none empty or overlapping. A few bytes of a spec can name
/// billions of indexes.
pub(super) fn parse_ranges(text: &str, end: i32) -> Vec<Range<i32>> {
    let parse = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        Some(first.parse::<i32>().ok()?.max(0)..end.min(last.parse::<i32>().ok()?.saturating_add(1)))
    };
    let mut ranges: Vec<_> = text.split(',').filter_map(parse).filter(|range| !range.is_empty()).collect();
    ranges.sort_unstable_by_key(|range| range.start);
    ranges.dedup_by(|next, kept| {
        let overlaps = next.start <= kept.end;
        if overlaps {
            kept.end = kept.end.max(next.end);
        }
        overlaps
    });
    ranges
}

/// Formats a set as `1,3-5,7`.
pub(super) fn format_indexes(indexes: &BTreeSet<i32>) -> String {
    let mut runs: Vec<(i32, i32)> = Vec::new();
    for index in indexes {
        match runs.last_mut() {
            Some((_, last)) if *last + 1 == *index => *last = *index,
            _ => runs.push((*index, *index)),
        }
    }
    let text = runs.into_iter().map(|(first, last)| match last - first {
        0 => first.to_string(),
        1 => format!("{first},{last}"),
        _ => format!("{first}-{last}"),
    });
    text.collect::<Vec<_>>().join(",")
}
