//! Sets of times, as intervals. Pure.

use std::ops::{BitAnd, BitOr, Not};

/// Disjoint closed intervals, in order. `|`, `&` and `!` are union, intersection and complement.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Times(Vec<(f64, f64)>);

impl FromIterator<(f64, f64)> for Times {
    fn from_iter<I: IntoIterator<Item = (f64, f64)>>(intervals: I) -> Times {
        let mut sorted: Vec<_> = intervals.into_iter().filter(|(from, to)| from <= to).collect();
        sorted.sort_by(|a, b| a.0.total_cmp(&b.0));
        sorted.dedup_by(|next, kept| {
            let overlaps = next.0 <= kept.1;
            kept.1 = if overlaps { kept.1.max(next.1) } else { kept.1 };
            overlaps
        });
        Times(sorted)
    }
}

impl FromIterator<Times> for Times {
    fn from_iter<I: IntoIterator<Item = Times>>(sets: I) -> Times {
        sets.into_iter().flat_map(|set| set.0).collect()
    }
}

impl BitOr for Times {
    type Output = Times;

    fn bitor(self, other: Times) -> Times {
        [self, other].into_iter().collect()
    }
}

impl BitAnd for Times {
    type Output = Times;

    fn bitand(self, other: Times) -> Times {
        self.0.iter().flat_map(|a| other.0.iter().map(|b| (a.0.max(b.0), a.1.min(b.1)))).collect()
    }
}

impl Not for Times {
    type Output = Times;

    fn not(self) -> Times {
        let starts = [f64::MIN].into_iter().chain(self.0.iter().map(|(_, to)| *to));
        starts.zip(self.0.iter().map(|(from, _)| *from).chain([f64::MAX])).collect()
    }
}

impl Times {
    pub fn between(from: f64, to: f64) -> Times {
        Times::from_iter([(from, to)])
    }

    pub fn overlaps(&self, from: f64, to: f64) -> bool {
        self.0.iter().any(|interval| interval.0 <= to && from <= interval.1)
    }

    pub fn contains(&self, at: f64) -> bool {
        self.overlaps(at, at)
    }

    /// Returns the length of the longest interval.
    pub fn longest(&self) -> f64 {
        self.0.iter().map(|(from, to)| to - from).fold(0.0, f64::max)
    }

    fn map(&self, change: impl Fn(f64, f64) -> (f64, f64)) -> Times {
        self.0.iter().map(|(from, to)| change(*from, *to)).collect()
    }

    /// Moves the end of each interval.
    pub fn longer(&self, seconds: f64) -> Times {
        self.map(|from, to| (from, to + seconds))
    }

    /// Removes the first `seconds` of each interval.
    pub fn after(&self, seconds: f64) -> Times {
        self.map(|from, to| (from + seconds, to))
    }

    pub fn starts(&self) -> Times {
        self.map(|from, _| (from, from))
    }

    pub fn ends(&self) -> Times {
        self.map(|_, to| (to, to))
    }

    /// Keeps the intervals that overlap `other`.
    pub fn touching(&self, other: &Times) -> Times {
        self.0.iter().copied().filter(|(from, to)| other.overlaps(*from, *to)).collect()
    }

    /// Extends each interval until `seconds` have passed without a disturbance.
    pub fn until_quiet(&self, disturbances: &Times, seconds: f64) -> Times {
        self.map(|from, to| {
            let quiet = disturbances.0.iter().fold(to, |quiet, (start, end)| {
                if *start <= quiet + seconds { quiet.max(*end) } else { quiet }
            });
            (from, quiet + seconds)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times(intervals: &[(i32, i32)]) -> Times {
        intervals.iter().map(|(from, to)| (f64::from(*from), f64::from(*to))).collect()
    }

    #[test]
    fn operations() {
        let a = || times(&[(20, 30), (0, 10), (2, 3)]);
        let b = || times(&[(8, 12), (16, 17), (40, 41)]);
        for (found, expected) in [
            (a() | b(), times(&[(0, 12), (16, 17), (20, 30), (40, 41)])),
            (a() & b(), times(&[(8, 10)])),
            (!a() & times(&[(5, 50)]), times(&[(10, 20), (30, 50)])),
            (b().after(2.0), times(&[(10, 12)])),
            (a().longer(10.0), times(&[(0, 40)])),
            (a().touching(&b()), times(&[(0, 10)])),
            (a().starts().until_quiet(&b(), 8.0), times(&[(0, 28)])),
            (a().ends().until_quiet(&b(), 3.0), times(&[(10, 15), (30, 33)])),
        ] {
            assert_eq!(found, expected);
        }
    }
}
