//! Simulated process: a tokio runtime with a paused clock.
//!
//! Processes run one after the other, each for one tick. Dropping one kills it with all its tasks; one that gets no ticks
//! is frozen.

use std::time::Duration;

use tokio::runtime::{Builder, Runtime};

use crate::clock;

/// Time for which a process runs without interruption. The clocks of two processes differ by at most this.
pub const TICK: Duration = Duration::from_millis(200);

pub struct Process(Runtime);

impl Process {
    /// Creates a process without tasks.
    pub fn new() -> Process {
        Process(Builder::new_current_thread().enable_time().start_paused(true).build().expect("a runtime"))
    }

    /// Calls `work` inside of the process, so that it can spawn tasks.
    pub fn enter<T>(&self, work: impl FnOnce() -> T) -> T {
        let _entered = self.0.enter();
        work()
    }

    /// Calls `first`, then runs the tasks for the current tick, with a wall clock that is wrong by `wall_error_s`.
    pub fn run_tick(&self, wall_error_s: i64, first: &mut dyn FnMut()) {
        let start = clock::now();
        clock::set_wall_error(wall_error_s);
        self.0.block_on(async {
            let frozen_for = start.saturating_sub(clock::now());
            if !frozen_for.is_zero() {
                tokio::time::advance(frozen_for).await;
            }
            first();
            tokio::time::sleep(TICK).await;
        });
        clock::set_wall_error(0);
    }
}
