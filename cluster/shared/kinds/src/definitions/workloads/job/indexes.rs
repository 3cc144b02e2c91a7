//! Lists of completion indexes, such as `1,3-5,7`.

use std::ops::RangeInclusive;

/// Parses a list. Its indexes must increase, and be below `completions`.
pub fn parse(text: &str, completions: i64) -> Result<Vec<RangeInclusive<i64>>, String> {
    let index = |text: &str| match text.parse::<i64>() {
        Ok(index) if index < completions => Ok(index),
        Ok(_) => Err(format!("too large index: {text:?}")),
        Err(_) => Err(format!("cannot convert string to integer for index: {text:?}")),
    };
    let mut previous = -1;
    let mut next = |text: &str| {
        let current = index(text)?;
        match std::mem::replace(&mut previous, current) {
            before if before >= current => {
                Err(format!("non-increasing order, previous: {before}, current: {current}"))
            }
            _ => Ok(current),
        }
    };
    let range = |part: &str| match part.split('-').collect::<Vec<_>>()[..] {
        [only] => next(only).map(|only| only..=only),
        [first, last] => Ok(next(first)?..=next(last)?),
        _ => Err(format!(
            "the fragment {part:?} violates the requirement that an index interval can have at most two parts separated by '-'"
        )),
    };
    if text.is_empty() { Ok(Vec::new()) } else { text.split(',').map(range).collect() }
}

/// Returns the first index that two parsed lists have in common.
pub fn first_common(a: &[RangeInclusive<i64>], b: &[RangeInclusive<i64>]) -> Option<i64> {
    a.iter().find_map(|range| {
        let other = b.get(b.partition_point(|other| other.end() < range.start()))?;
        (other.start() <= range.end()).then(|| *other.start().max(range.start()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indexes_increase_and_stay_below_the_completions() {
        assert_eq!(parse("0,2-4,9", 10), Ok(vec![0..=0, 2..=4, 9..=9]));
        for text in ["1,1", "2-2", "3-1", "1-3,3", "10", "1-2-3", "-1", "1,", "a"] {
            assert!(parse(text, 10).is_err(), "{text}");
        }
    }

    #[test]
    fn finds_the_first_common_index() {
        for (a, b, common) in [("0,4-6", "1-3,7", None), ("0,4-6", "1,5-9", Some(5)), ("4", "0-9", Some(4))] {
            assert_eq!(first_common(&parse(a, 10).unwrap(), &parse(b, 10).unwrap()), common, "{a} {b}");
        }
    }
}
