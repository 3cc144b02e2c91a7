//! Clocks that count the time since the boot, including the time for which the machine was suspended.
//!
//! A time daemon corrects an offset by changing the speed of `CLOCK_MONOTONIC` and `CLOCK_BOOTTIME`, chrony by up to 8.3 %.
//! It cannot change that of `CLOCK_MONOTONIC_RAW`, which however stops during a suspension and has no timers.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// Longest time within which the clocks of one [`Reading`] are read. It bounds the error of [`Reading::raw`].
const READING_LIMIT: Duration = Duration::from_micros(200);

/// The time on both clocks at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reading {
    /// Time by `CLOCK_BOOTTIME`.
    pub boot: Duration,
    /// Time by `CLOCK_MONOTONIC_RAW`, plus the time of all suspensions.
    pub raw: Duration,
}

impl Reading {
    pub fn now() -> Reading {
        Reading::from_clocks(read)
    }

    fn from_clocks(mut read: impl FnMut(ClockId) -> Duration) -> Reading {
        loop {
            let [first_boot, monotonic, raw, boot] =
                [ClockId::Boottime, ClockId::Monotonic, ClockId::MonotonicRaw, ClockId::Boottime]
                    .map(&mut read);
            // A pause between the reads would count as a suspension.
            if boot - first_boot <= READING_LIMIT {
                return Reading { boot, raw: (raw + boot).saturating_sub(monotonic) };
            }
        }
    }

    /// Converts a time of the raw clock to the boot clock, assuming that both keep the same speed.
    pub fn to_boot(self, raw: Duration) -> Duration {
        (raw + self.boot).saturating_sub(self.raw)
    }

    /// Converts a time of the boot clock to the raw clock, assuming that both keep the same speed.
    pub fn to_raw(self, boot: Duration) -> Duration {
        (boot + self.raw).saturating_sub(self.boot)
    }
}

/// Returns the time by `CLOCK_BOOTTIME`.
pub fn boot_time() -> Duration {
    read(ClockId::Boottime)
}

/// Returns [`Reading::raw`]: the time by a clock whose speed only the hardware determines.
pub fn raw_time() -> Duration {
    Reading::now().raw
}

fn read(clock: ClockId) -> Duration {
    let now = clock_gettime(clock);
    Duration::new(now.tv_sec.unsigned_abs(), now.tv_nsec as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads clocks that return these seconds, in the order of the reads.
    fn reading(seconds: &[u64]) -> (u64, u64) {
        let mut seconds = seconds.iter();
        let reading = Reading::from_clocks(|_| Duration::from_secs(*seconds.next().unwrap()));
        (reading.boot.as_secs(), reading.raw.as_secs())
    }

    #[test]
    fn the_raw_time_counts_suspensions_but_neither_slewing_nor_pauses() {
        assert_eq!(reading(&[360, 360, 360, 360]), (360, 360));
        assert_eq!(reading(&[330, 330, 360, 330]), (330, 360), "30 s were slewed away");
        assert_eq!(reading(&[430, 330, 360, 430]), (430, 460), "and the machine was suspended for 100 s");
        assert_eq!(reading(&[10, 10, 10, 20, 20, 20, 20, 20]), (20, 20), "the process was paused for 10 s");
    }

    #[test]
    fn the_real_clocks_advance_together() {
        let (earlier, later) = (Reading::now(), Reading::now());
        let passed = later.boot - earlier.boot;
        assert!(earlier.to_raw(later.boot).abs_diff(later.raw) <= passed / 8 + READING_LIMIT * 2);
        assert_eq!(earlier.to_boot(earlier.to_raw(later.boot)), later.boot);
    }
}
