//! CPU, memory and network usage of one pod or node during the last day. Pure.

use std::collections::VecDeque;

use serde::Serialize;

/// Time between two readings, in seconds.
pub const INTERVAL_SECONDS: u32 = 30;
/// Number of points with that interval: one hour.
const RECENT_POINTS: usize = 120;
/// Number of these that one older point summarizes: five minutes.
const MERGED_POINTS: usize = 10;
/// Number of older points: 23 hours.
const OLDER_POINTS: usize = 276;

/// Counters at one time.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reading {
    /// Seconds since 1970.
    pub time: f64,
    pub cpu_seconds: f64,
    pub memory_bytes: u64,
    pub received_bytes: u64,
    pub sent_bytes: u64,
}

/// Usage during the interval that ends at `time`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Point {
    /// Seconds since 1970.
    pub time: u32,
    /// Average number of cores.
    pub cpu: f32,
    /// Highest working set, in bytes.
    pub memory: f32,
    /// Bytes per second.
    pub received: f32,
    pub sent: f32,
}

#[derive(Debug, Default)]
pub struct Series {
    last: Option<Reading>,
    older: VecDeque<Point>,
    recent: VecDeque<Point>,
}

impl Series {
    pub fn add(&mut self, now: Reading) {
        let Some(last) = self.last.replace(now).filter(|last| last.time < now.time) else { return };
        // A counter that is lower than before has begun again, as after a restart of the pod.
        let rate = |now_value: f64, before: f64| {
            ((if now_value < before { now_value } else { now_value - before }) / (now.time - last.time))
                as f32
        };
        self.recent.push_back(Point {
            time: now.time as u32,
            cpu: rate(now.cpu_seconds, last.cpu_seconds),
            memory: now.memory_bytes as f32,
            received: rate(now.received_bytes as f64, last.received_bytes as f64),
            sent: rate(now.sent_bytes as f64, last.sent_bytes as f64),
        });
        if self.recent.len() == RECENT_POINTS + MERGED_POINTS {
            let share = 1.0 / MERGED_POINTS as f32;
            let merged = self.recent.drain(..MERGED_POINTS).fold(Point::default(), |sum, point| Point {
                time: point.time,
                cpu: sum.cpu + point.cpu * share,
                memory: sum.memory.max(point.memory),
                received: sum.received + point.received * share,
                sent: sum.sent + point.sent * share,
            });
            self.older.drain(..self.older.len().saturating_sub(OLDER_POINTS - 1));
            self.older.push_back(merged);
        }
    }

    /// Returns all points, the oldest first.
    pub fn points(&self) -> Vec<Point> {
        self.older.iter().chain(&self.recent).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(step: u32, cpu_seconds: f64) -> Reading {
        let time = f64::from(step * INTERVAL_SECONDS);
        let bytes = u64::from(step);
        Reading { time, cpu_seconds, memory_bytes: bytes, received_bytes: bytes * 300, sent_bytes: 0 }
    }

    #[test]
    fn points_are_rates_also_after_a_counter_restarts() {
        let mut series = Series::default();
        [(0, 100.0), (1, 115.0), (1, 115.0), (2, 3.0)]
            .into_iter()
            .for_each(|(step, cpu)| series.add(reading(step, cpu)));
        let point = |time, cpu, memory| Point { time, cpu, memory, received: 10.0, sent: 0.0 };
        assert_eq!(series.points(), [point(30, 0.5, 1.0), point(60, 0.1, 2.0)]);
    }

    #[test]
    fn a_day_is_kept_with_less_detail() {
        let mut series = Series::default();
        (0..=6000).for_each(|step| series.add(reading(step, f64::from(step) * 15.0)));
        let points = series.points();
        assert_eq!(points.len(), OLDER_POINTS + RECENT_POINTS);
        assert_eq!(points[points.len() - 1].time - points[0].time, 86_400 - 300);
        assert!((points[0].cpu - 0.5).abs() < 1e-6 && points[0].memory == (points[0].time / 30) as f32);
    }
}
