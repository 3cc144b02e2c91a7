//! Time limit of CPU work. Loops over client input call [`check`]. When the request's time has expired, it unwinds to
//! [`within`], so that no work continues after the client has received its response.

use std::any::Any;
use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::Instant;

/// Number of checks per read of the clock.
const STRIDE: u32 = 256;

thread_local! {
    static UNTIL: Cell<Option<Instant>> = const { Cell::new(None) };
    static CHECKS: Cell<u32> = const { Cell::new(0) };
}

/// The work exceeded its time limit.
#[derive(Debug, PartialEq, Eq)]
pub struct Exceeded;

/// Runs `work`, which is aborted at its first [`check`] after `until`. Data that it changes elsewhere may then be
/// incomplete: only locks are released.
///
/// # Errors
/// The time limit expired before the work was done.
pub fn within<T>(until: Instant, work: impl FnOnce() -> T) -> Result<T, Exceeded> {
    let outer = UNTIL.get();
    UNTIL.set(Some(outer.map_or(until, |outer| outer.min(until))));
    let result = catch_unwind(AssertUnwindSafe(work));
    UNTIL.set(outer);
    match result {
        Ok(done) => Ok(done),
        Err(panic) if is_exceeded(&*panic) => Err(Exceeded),
        Err(panic) => resume_unwind(panic),
    }
}

/// Aborts the work of [`within`] when its time has expired; has no effect outside of it.
#[inline]
pub fn check() {
    let checks = CHECKS.get().wrapping_add(1);
    CHECKS.set(checks);
    if checks.is_multiple_of(STRIDE) {
        check_clock();
    }
}

#[cold]
fn check_clock() {
    let is_over = UNTIL.get().is_some_and(|until| Instant::now() >= until);
    if is_over && !std::thread::panicking() {
        // Not a panic: the panic hook is not called.
        resume_unwind(Box::new(Exceeded));
    }
}

/// Returns whether the payload is that of an expired [`within`], not of a panic.
pub(crate) fn is_exceeded(panic: &(dyn Any + Send)) -> bool {
    panic.is::<Exceeded>()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::panics;

    fn spin() {
        loop {
            check();
        }
    }

    #[test]
    fn work_stops_at_its_deadline() {
        let soon = || Instant::now() + Duration::from_millis(5);
        let late = || Instant::now() + Duration::from_secs(3600);
        assert_eq!(within(soon(), spin), Err(Exceeded));
        assert_eq!(within(late(), || within(soon(), spin)), Ok(Err(Exceeded)));
        assert_eq!(
            within(soon(), || within(late(), spin)),
            Ok(Err(Exceeded)),
            "an inner limit extends nothing"
        );
        let through = within(soon(), || panics::catch(spin).is_err());
        assert_eq!(through, Err(Exceeded), "catching panics does not continue the work");
        let other = panics::catch(|| within(late(), || panic!("odd")));
        assert!(other.is_err());
        // Without `within` there is no limit.
        (0..10 * STRIDE).for_each(|_| check());
    }
}
