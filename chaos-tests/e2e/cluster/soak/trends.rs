//! Decides whether a measurement grows. Pure.
//!
//! Caches, logs and garbage rise and fall, and other load makes a request slower for a while. A leak also raises the lowest values.
//! So the lowest value of the second half of the days is compared with that of the first half.

use std::collections::BTreeSet;

use super::samples::{Measure, Sample};

/// The table leaves out the sites of the heap that grow by less than this many megabytes.
const SHOWN_GROWTH: f64 = 0.15;
/// Leaked blocks stay in the sample of the heap, so they have no noise. A site that grows by this many megabytes is a leak unless it
/// also falls, by more than two sampled blocks.
const STEADY_GROWTH: f64 = 0.3;
const STEADY_NOISE: f64 = 0.07;

/// Returns the growth during all days, and the lowest value of their first half.
fn growth(values: &[f64]) -> (f64, f64) {
    let lowest = |half: &[f64]| half.iter().copied().fold(f64::INFINITY, f64::min);
    let (first, second) = values.split_at(values.len() / 2);
    (2.0 * (lowest(second) - lowest(first)), lowest(first))
}

/// Returns the growth that is taken for noise, for a measurement that began at `base`.
fn tolerance(measure: Measure, base: f64) -> f64 {
    let (amount, share): (f64, f64) = match measure {
        Measure::Memory => (4.0, 0.1),
        Measure::Heap => (2.0, 0.0),
        // The store's history of the last minutes is in several sites, among which it shifts.
        Measure::Site => (1.0, 0.6),
        Measure::Bounded => (f64::INFINITY, 0.0),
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
    let never_falls = || values.is_sorted_by(|earlier, later| *later >= earlier - STEADY_NOISE);
    growth > tolerance(measure, base) || (measure == Measure::Site && growth > STEADY_GROWTH && never_falls())
}

/// Prints the table of slopes, and returns the measurements that grow.
pub fn report(samples: &[Sample]) -> Vec<(Measure, String)> {
    println!("| measurement | of | start | slope per day | tolerated | |\n|---|---|---|---|---|---|");
    let days = samples.len() as f64;
    let mut leaks = Vec::new();
    for key @ (measure, subject) in samples.iter().flat_map(Sample::keys).collect::<BTreeSet<_>>() {
        let is_site = *measure == Measure::Site;
        let value = |sample: &Sample| sample.get(key).copied().or(is_site.then_some(0.0));
        let values: Vec<f64> =
            samples.iter().map(|sample| value(sample).expect("a value of each day")).collect();
        let (growth, base) = growth(&values);
        if is_site && growth < SHOWN_GROWTH {
            continue;
        }
        let (slope, tolerated) = (growth / days, tolerance(*measure, base) / days);
        let mut verdict = String::new();
        if is_leak(*measure, &values) {
            verdict = format!("GROWS: {values:.1?}");
            leaks.push(key.clone());
        } else if matches!(measure, Measure::Memory | Measure::Heap | Measure::Site | Measure::Bounded) {
            verdict = format!("{values:.1?}");
        }
        println!(
            "| {} | {subject} | {base:.1} | {slope:+.3} | {tolerated:.2} | {verdict} |",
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
        ("a small step", series(|day| 100 + 2 * (day / 10)), false),
    ] {
        assert_eq!(is_leak(Measure::Descriptors, &values), expected, "{name}");
    }
    for (name, kilobytes, expected) in [
        ("a slow leak", series(|day| 400 + 20 * day), true),
        ("the same rise within noise", series(|day| 400 + 20 * day + 200 * (day % 2)), false),
    ] {
        let megabytes = Vec::from_iter(kilobytes.iter().map(|size| size / 1e3));
        assert_eq!(is_leak(Measure::Site, &megabytes), expected, "{name}");
    }
}
