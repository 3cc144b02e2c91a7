//! Division of the server's seats among priority levels: nominally by shares, then every
//! [`super::ADJUSTMENT_PERIOD`] by demand, within the lending and borrowing limits. Pure.

use super::demand::Demand;
use super::objects::LevelSpec;

/// Limit of borrowing: total seats / this number, unless a level's nominal seats are more. That many keep the machine
/// busy, and more would only slow down the level's own requests.
pub(super) const MAX_BORROWING_DIVISOR: usize = 4;

/// Seat limits of one level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Limits {
    pub nominal: usize,
    /// Minimum: seats that are never lent.
    pub lower: usize,
    /// Maximum, including borrowed seats.
    pub upper: usize,
}

impl Limits {
    /// Initial seats of a level without measured demand.
    pub(super) fn initial(self) -> usize {
        self.nominal - (self.nominal - self.lower) / 2
    }
}

/// Divides `total` seats by shares. Results are rounded up, so their sum may be slightly larger.
pub(super) fn nominal<'s>(total: usize, specs: impl Iterator<Item = &'s LevelSpec> + Clone) -> Vec<Limits> {
    let sum: f64 = specs.clone().map(|s| f64::from(s.shares())).sum();
    let limits = |spec: &LevelSpec| {
        let share = if sum > 0.0 { f64::from(spec.shares()) / sum } else { 0.0 };
        let nominal = (total as f64 * share).ceil() as usize;
        let percent = |of: u32| (nominal as f64 * f64::from(of) / 100.0).round() as usize;
        let borrowing = spec.borrowing_limit_percent().map_or(total, percent);
        let max_upper = nominal.max(total / MAX_BORROWING_DIVISOR);
        Limits {
            nominal,
            // A level that lent its last seat would have to wait for the next adjustment.
            lower: (nominal - percent(spec.lendable_percent()).min(nominal)).max(nominal.min(1)),
            upper: (nominal + borrowing).min(max_upper),
        }
    };
    specs.map(limits).collect()
}

/// Input of an adjustment for one level.
#[derive(Clone, Copy, Debug)]
pub(super) struct AllocationInput {
    pub exempt: bool,
    pub limits: Limits,
    pub current: usize,
    pub demand: Demand,
}

impl AllocationInput {
    /// Minimum in this adjustment: the seats used, up to the nominal ones.
    fn min_seats(&self) -> usize {
        match self.exempt {
            true => self.limits.lower.max(self.demand.highest),
            false => self.limits.lower.max(self.limits.nominal.min(self.demand.highest)),
        }
    }

    pub(super) fn target(&self) -> f64 {
        (self.min_seats() as f64).max(self.demand.smoothed)
    }
}

/// Returns each level's seats, and the fraction of its target that a level gets when no bound applies. Exempt levels
/// get the seats that they used; the others share the rest.
pub(super) fn adjust(inputs: &[AllocationInput]) -> (Vec<usize>, f64) {
    let total: usize = inputs.iter().map(|c| c.limits.nominal).sum();
    let exempt: usize = inputs.iter().filter(|c| c.exempt).map(AllocationInput::min_seats).sum();
    let rest = total.saturating_sub(exempt);
    let limited = || inputs.iter().filter(|c| !c.exempt);
    let lower: usize = limited().map(|c| c.limits.lower).sum();
    let min_seats: usize = limited().map(AllocationInput::min_seats).sum();
    let (part, allocated, fraction) = if rest <= lower {
        (Some(0.0), Vec::new(), 0.0)
    } else if rest <= min_seats {
        (Some((rest - lower) as f64 / (min_seats - lower) as f64), Vec::new(), 0.0)
    } else {
        let bounds: Vec<Bounds> = limited().map(Bounds::from_input).collect();
        let (allocated, fraction) = allocate(rest as f64, &bounds);
        (None, allocated, fraction)
    };
    let mut allocated = allocated.into_iter();
    let seats = inputs.iter().map(|input| match (input.exempt, part) {
        (true, _) => input.min_seats(),
        (false, Some(part)) => {
            input.limits.lower + ((input.min_seats() - input.limits.lower) as f64 * part).round() as usize
        }
        (false, None) => allocated.next().map_or(input.current, |seats| seats.round() as usize),
    });
    (seats.collect(), fraction)
}

#[derive(Clone, Copy, Debug)]
struct Bounds {
    lower: f64,
    upper: f64,
    target: f64,
}

/// Minimum target: smaller ones would make the proportions meaningless (Kubernetes' MinTarget).
const MIN_TARGET: f64 = 0.001;
/// Number of bisection steps for the fraction: more than a double can distinguish.
const BISECTION_STEPS: usize = 100;

impl Bounds {
    fn from_input(input: &AllocationInput) -> Self {
        let lower = input.min_seats() as f64;
        Self { lower, upper: (input.limits.upper as f64).max(lower), target: input.target().max(MIN_TARGET) }
    }

    fn seats_at(&self, fraction: f64) -> f64 {
        (self.target * fraction).clamp(self.lower, self.upper)
    }
}

/// Gives each level `fraction` of its target, within its bounds, so that the total is `sum`. If `sum` is out of
/// range, all get their upper, or all their lower bounds. The total grows with the fraction, which is found by
/// bisection.
fn allocate(sum: f64, bounds: &[Bounds]) -> (Vec<f64>, f64) {
    let total = |fraction: f64| bounds.iter().map(|b| b.seats_at(fraction)).sum::<f64>();
    let mut low = 0.0;
    let mut high = bounds.iter().map(|b| b.upper / b.target).fold(1.0, f64::max);
    for _ in 0..BISECTION_STEPS {
        let middle = f64::midpoint(low, high);
        if total(middle) < sum { low = middle } else { high = middle }
    }
    (bounds.iter().map(|b| b.seats_at(high)).collect(), high)
}

#[cfg(test)]
mod tests {
    use api::json::json;

    use super::super::objects::ExemptSpec;
    use super::*;

    fn specs() -> Vec<LevelSpec> {
        use kinds::api_objects::flow_control::bootstrap::{mandatory, suggested};
        let all = mandatory().into_iter().chain(suggested());
        all.filter(|(plural, _)| *plural == "prioritylevelconfigurations")
            .map(|(_, object)| api::json::from_value(object["spec"].clone()).unwrap())
            .collect()
    }

    #[test]
    fn divides_six_hundred_seats_like_kubernetes() {
        // exempt, catch-all, system, node-high, leader-election, workload-high, workload-low, global-default
        let limits = nominal(600, specs().iter());
        let nominals: Vec<usize> = limits.iter().map(|l| l.nominal).collect();
        assert_eq!(nominals, [0, 13, 74, 98, 25, 98, 245, 49]);
        let lower: Vec<usize> = limits.iter().map(|l| l.lower).collect();
        assert_eq!(lower, [0, 13, 50, 73, 25, 49, 24, 24]);
        let upper: Vec<usize> = limits.iter().map(|l| l.upper).collect();
        assert_eq!(upper, [150, 150, 150, 150, 150, 150, 245, 150]);
        assert_eq!(limits[7].initial(), 37);
    }

    #[test]
    fn every_level_keeps_at_least_one_seat() {
        for total in 1..100 {
            for (spec, limits) in specs().iter().zip(nominal(total, specs().iter())) {
                let min_seats = usize::from(!spec.is_exempt());
                assert!(
                    limits.lower >= min_seats && limits.initial() >= min_seats,
                    "{total} seats: {limits:?}"
                );
            }
        }
    }

    #[test]
    fn borrowing_limit_caps_the_upper_limit() {
        let spec: LevelSpec = api::json::from_value(json!({
            "type": "Limited",
            "limited": {"nominalConcurrencyShares": 10, "borrowingLimitPercent": 20, "limitResponse": {"type": "Reject"}},
        }))
        .unwrap();
        // A tenth of 1,000 seats, and a fifth of that.
        let rest =
            LevelSpec::Exempt { exempt: ExemptSpec { nominal_concurrency_shares: 90, lendable_percent: 0 } };
        let limits = nominal(1000, [spec, rest].iter());
        assert_eq!(limits[0], Limits { nominal: 100, lower: 100, upper: 120 });
    }

    fn input(limits: (usize, usize, usize), highest: usize, smoothed: f64) -> AllocationInput {
        let (lower, nominal, upper) = limits;
        AllocationInput {
            exempt: false,
            limits: Limits { nominal, lower, upper },
            current: nominal,
            demand: Demand { highest, smoothed, ..Demand::default() },
        }
    }

    #[test]
    fn seats_are_allocated_by_demand() {
        let table = [
            // No demand: the result keeps the proportion of the lower bounds.
            (vec![input((50, 100, 1000), 0, 0.0), input((50, 100, 1000), 0, 0.0)], vec![100, 100]),
            // One level is flooded, the other idle: the first gets all seats that may be lent.
            (vec![input((50, 100, 1000), 500, 500.0), input((50, 100, 1000), 0, 0.0)], vec![150, 50]),
            // ... up to its borrowing limit.
            (vec![input((50, 100, 110), 500, 500.0), input((50, 100, 1000), 0, 0.0)], vec![110, 90]),
            // Both are flooded: each has its nominal seats.
            (vec![input((50, 100, 1000), 500, 500.0), input((50, 100, 1000), 300, 300.0)], vec![100, 100]),
            // A level that recently used its seats keeps them.
            (vec![input((50, 100, 1000), 500, 500.0), input((50, 100, 1000), 90, 5.0)], vec![110, 90]),
        ];
        for (inputs, expected) in table {
            let (seats, _) = adjust(&inputs);
            assert_eq!(seats, expected, "{inputs:?}");
        }
    }

    #[test]
    fn exempt_seats_reduce_the_seats_of_other_levels() {
        let exempt = |highest| AllocationInput { exempt: true, ..input((0, 0, 0), highest, 0.0) };
        let busy = || input((50, 100, 1000), 500, 500.0);
        assert_eq!(adjust(&[exempt(0), busy(), busy()]).0, [0, 100, 100]);
        assert_eq!(adjust(&[exempt(60), busy(), busy()]).0, [60, 70, 70]);
        assert_eq!(adjust(&[exempt(5000), busy(), busy()]).0, [5000, 50, 50]);
    }
}
