//! Decides whether a measurement grows. Pure.
//!
//! Caches, logs and garbage rise and fall, and other load makes a request slower for a while. A leak also raises the lowest values.
//! So the lowest value of the second half of the days is compared with that of the first half. One low value in the first half
//! would then look like growth, so the median must rise, too.

use super::samples::{Measure, Sample};

/// Returns the growth during all days, and the lowest value of their first half.
fn growth(values: &[f64]) -> (f64, f64) {
    let lowest_and_median = |half: &[f64]| {
        let mut sorted = half.to_vec();
        sorted.sort_by(f64::total_cmp);
        (sorted[0], sorted[sorted.len() / 2])
    };
    let (first, second) = values.split_at(values.len() / 2);
    let (before, after) = (lowest_and_median(first), lowest_and_median(second));
    (2.0 * (after.0 - before.0).min(after.1 - before.1), before.0)
}

/// Returns the growth that is taken for noise, for a measurement that began at `base`.
fn tolerance(measure: Measure, base: f64) -> f64 {
    let (amount, share): (f64, f64) = match measure {
        Measure::Memory => (4.0, 0.1),
        Measure::Threads | Measure::Descriptors => (8.0, 0.0),
        Measure::Processes | Measure::Mounts => (4.0, 0.0),
        Measure::Cgroups | Measure::Rules | Measure::Interfaces => (8.0, 0.05),
        Measure::Files | Measure::Objects | Measure::Series => (15.0, 0.05),
        Measure::Disk => (20.0, 0.1),
        Measure::Log => (20.0, 0.25),
        Measure::Cpu | Measure::RequestTime => (1.0, 0.5),
    };
    amount.max(share * base)
}

fn is_leak(measure: Measure, values: &[f64]) -> bool {
    let (growth, base) = growth(values);
    growth > tolerance(measure, base)
}

/// Prints the table of slopes, and returns the measurements that grow.
pub fn report(samples: &[Sample]) -> Vec<(Measure, String)> {
    println!("| measurement | of | start | slope per day | tolerated | |\n|---|---|---|---|---|---|");
    let days = samples.len() as f64;
    let mut leaks = Vec::new();
    for key @ (measure, subject) in samples[0].keys() {
        let values: Vec<f64> = samples.iter().map(|sample| sample[key]).collect();
        let (growth, base) = growth(&values);
        let (slope, tolerated) = (growth / days, tolerance(*measure, base) / days);
        let mut verdict = String::new();
        if is_leak(*measure, &values) {
            verdict = format!("GROWS: {values:.1?}");
            leaks.push(key.clone());
        }
        println!(
            "| {} | {subject} | {base:.1} | {slope:+.2} | {tolerated:.2} | {verdict} |",
            measure.title()
        );
    }
    leaks
}

pub fn only_lasting_growth_is_a_leak() {
    let series = |value: fn(u32) -> u32| (0..20).map(|day| f64::from(value(day))).collect::<Vec<_>>();
    for (name, values, expected) in [
        ("constant", series(|_| 100), false),
        ("one more each day", series(|day| 100 + day), true),
        ("one less each day", series(|day| 100 - day), false),
        ("collected each week", series(|day| 100 + 50 * (day % 7)), false),
        ("a leak below the garbage", series(|day| 100 + 50 * (day % 7) + day), true),
        ("a peak at the end", series(|day| if day > 16 { 500 } else { 100 }), false),
        ("one low value", series(|day| if day == 5 { 50 } else { 100 }), false),
        ("a small step", series(|day| 100 + 2 * (day / 10)), false),
    ] {
        assert_eq!(is_leak(Measure::Descriptors, &values), expected, "{name}");
    }
}
