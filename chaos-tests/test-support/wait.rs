//! The one way to wait in tests: repeat an attempt with pauses, and fail with its last state.

use std::fmt::{Debug, Display};
use std::panic::Location;
use std::time::Duration;

use tokio::time::Instant;

/// Time limit of anything that must happen. It ends tests that fail; it is no measure of the product's speed.
pub const TIMEOUT: Duration = Duration::from_secs(120);
const SHORTEST_PAUSE: Duration = Duration::from_millis(2);
const LONGEST_PAUSE: Duration = Duration::from_millis(100);
/// Time limit and pause of [`until_emulated`].
const EMULATED_TIMEOUT: Duration = Duration::from_secs(360);
const EMULATED_PAUSE: Duration = Duration::from_secs(2);

/// Result of an attempt. Prefer a `Result`: a timeout prints its error.
pub trait Attempt {
    type Value;

    /// Returns the value, or the state that is not the wanted one.
    fn into_result(self) -> Result<Self::Value, String>;
}

impl<T, E: Display> Attempt for Result<T, E> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.map_err(|state| state.to_string())
    }
}

impl<T> Attempt for Option<T> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.ok_or_else(|| "None".to_owned())
    }
}

impl Attempt for bool {
    type Value = ();

    fn into_result(self) -> Result<(), String> {
        if self { Ok(()) } else { Err("false".to_owned()) }
    }
}

/// Makes an attempt of a state and a condition: the state is returned if it is wanted, and printed at a timeout.
pub fn check<T: Debug>(state: T, is_wanted: impl FnOnce(&T) -> bool) -> Result<T, String> {
    if is_wanted(&state) { Ok(state) } else { Err(format!("{state:?}")) }
}

/// Repeats `attempt` until it succeeds, and returns its value. Panics after [`TIMEOUT`].
#[track_caller]
pub fn until<A: Attempt>(what: &str, mut attempt: impl FnMut() -> A) -> A::Value {
    let start = Instant::now();
    let caller = Location::caller();
    loop {
        match attempt().into_result() {
            Ok(value) => return value,
            Err(state) => std::thread::sleep(pause(start.elapsed(), what, caller, &state)),
        }
    }
}

/// [`until`] for a machine with an emulated CPU: it needs more time, and each attempt slows it down.
#[track_caller]
pub fn until_emulated<A: Attempt>(what: &str, mut attempt: impl FnMut() -> A) -> A::Value {
    let start = Instant::now();
    loop {
        let state = match attempt().into_result() {
            Ok(value) => return value,
            Err(state) => state,
        };
        let is_in_time = start.elapsed() < EMULATED_TIMEOUT;
        assert!(is_in_time, "not within {EMULATED_TIMEOUT:?}: {what}\nlast state: {state}");
        std::thread::sleep(EMULATED_PAUSE);
    }
}

/// [`until`] for asynchronous tests. The time limit also ends an attempt that hangs.
#[track_caller]
pub fn until_async<A: Attempt>(
    what: &str,
    mut attempt: impl AsyncFnMut() -> A,
) -> impl Future<Output = A::Value> {
    let caller = Location::caller();
    async move {
        let start = Instant::now();
        loop {
            let result = tokio::time::timeout(TIMEOUT, attempt()).await.map(Attempt::into_result);
            match result.unwrap_or_else(|_| Err("the attempt hangs".to_owned())) {
                Ok(value) => return value,
                Err(state) => tokio::time::sleep(pause(start.elapsed(), what, caller, &state)).await,
            }
        }
    }
}

/// Returns the pause after a failed attempt. It grows, so that long waits leave the CPU to the work that they wait for.
fn pause(waited: Duration, what: &str, caller: &Location, state: &str) -> Duration {
    assert!(waited < TIMEOUT, "{caller}: not within {TIMEOUT:?}: {what}\nlast state: {state}");
    (waited / 4).clamp(SHORTEST_PAUSE, LONGEST_PAUSE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    #[should_panic(expected = "the pod is ready\nlast state: \"Pending\"")]
    async fn a_timeout_prints_the_last_state() {
        let mut phases = ["Unknown"].into_iter();
        until_async("the pod is ready", async || check(phases.next().unwrap_or("Pending"), |_| false)).await;
    }
}
