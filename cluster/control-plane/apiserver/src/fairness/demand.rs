//! Measured seat demand of a priority level over a period. Pure.

use super::time::Nanos;

/// Kubernetes' seatDemandSmoothingCoefficient: with periods of ten seconds, past demand decays by half in five
/// minutes.
const SMOOTHING: f64 = 0.977;

/// Integrates a number over time.
#[derive(Clone, Debug, Default)]
pub(super) struct Integrator {
    last: Nanos,
    value: f64,
    highest: f64,
    seconds: f64,
    sum: f64,
    squares: f64,
}

impl Integrator {
    pub(super) fn new(now: Nanos) -> Self {
        Self { last: now, ..Self::default() }
    }

    pub(super) fn set(&mut self, now: Nanos, value: usize) {
        self.advance_to(now);
        self.value = value as f64;
        self.highest = self.highest.max(self.value);
    }

    fn advance_to(&mut self, now: Nanos) {
        let seconds = now.saturating_sub(self.last) as f64 / 1e9;
        self.last = self.last.max(now);
        self.seconds += seconds;
        self.sum += self.value * seconds;
        self.squares += self.value * self.value * seconds;
    }

    /// Ends a period and returns its statistics.
    pub(super) fn reset(&mut self, now: Nanos) -> Period {
        self.advance_to(now);
        let average = if self.seconds > 0.0 { self.sum / self.seconds } else { self.value };
        let variance = if self.seconds > 0.0 { self.squares / self.seconds - average * average } else { 0.0 };
        let period = Period {
            highest: self.highest,
            average,
            deviation: variance.max(0.0).sqrt(),
            seconds: self.seconds,
        };
        *self = Self { last: self.last, value: self.value, highest: self.value, ..Self::default() };
        period
    }
}

/// Statistics of a number over a period.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Period {
    pub highest: f64,
    pub average: f64,
    pub deviation: f64,
    pub seconds: f64,
}

/// Demand of a priority level.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Demand {
    pub highest: usize,
    pub average: f64,
    pub deviation: f64,
    /// Envelope of the demand: rises at once, falls slowly.
    pub smoothed: f64,
}

impl Demand {
    pub(super) fn update(&mut self, period: Period) {
        self.highest = period.highest.round() as usize;
        if period.seconds <= 0.0 {
            return;
        }
        self.average = period.average;
        self.deviation = period.deviation;
        let envelope = period.average + period.deviation;
        self.smoothed = envelope.max(SMOOTHING * self.smoothed + (1.0 - SMOOTHING) * envelope);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Nanos = 1_000_000_000;

    #[test]
    fn period_has_average_deviation_and_maximum() {
        let mut seats = Integrator::new(0);
        seats.set(0, 4);
        seats.set(SECOND, 0);
        let period = seats.reset(2 * SECOND);
        assert_eq!(period, Period { highest: 4.0, average: 2.0, deviation: 2.0, seconds: 2.0 });
        // The next period starts with the current value.
        assert_eq!(seats.reset(3 * SECOND), Period { seconds: 1.0, ..Period::default() });
    }

    #[test]
    fn smoothed_demand_rises_at_once_and_decays_slowly() {
        let mut demand = Demand::default();
        demand.update(Period { highest: 100.0, average: 80.0, deviation: 10.0, seconds: 10.0 });
        assert_eq!((demand.highest, demand.smoothed), (100, 90.0));
        for _ in 0..30 {
            demand.update(Period { seconds: 10.0, ..Period::default() });
        }
        // Half of it remains after five minutes.
        assert!((40.0..50.0).contains(&demand.smoothed), "{}", demand.smoothed);
        assert_eq!(demand.highest, 0);
    }
}
