//! Panics that only abort one unit of work: a request, an expression, the reconciliation of an object. Any other
//! panic ends the process: its panic hook calls [`is_caught`].

use std::any::Any;
use std::cell::Cell;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::task::Poll;

use crate::deadline;

/// Payload of a panic.
pub type Panic = Box<dyn Any + Send>;

thread_local! {
    static CAUGHT: Cell<bool> = const { Cell::new(false) };
}

/// Returns whether a panic of the current thread would be caught.
pub fn is_caught() -> bool {
    CAUGHT.get()
}

/// Runs `work` and catches its panic. Data that it changes elsewhere may then be incomplete: only locks are released.
pub fn catch<T>(work: impl FnOnce() -> T) -> Result<T, Panic> {
    let before = CAUGHT.replace(true);
    let result = catch_unwind(AssertUnwindSafe(work));
    CAUGHT.set(before);
    match result {
        Err(panic) if deadline::is_exceeded(&*panic) => resume_unwind(panic),
        other => other,
    }
}

/// Like [`catch`], for a future; it may move between threads.
pub async fn catch_future<T>(work: impl Future<Output = T>) -> Result<T, Panic> {
    let mut work = std::pin::pin!(work);
    poll_fn(|context| match catch(|| work.as_mut().poll(context)) {
        Ok(Poll::Ready(value)) => Poll::Ready(Ok(value)),
        Ok(Poll::Pending) => Poll::Pending,
        Err(panic) => Poll::Ready(Err(panic)),
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    #[test]
    fn is_caught_is_true_only_within_catch() {
        assert!(!is_caught());
        assert!(catch(is_caught).unwrap());
        assert!(catch(|| catch(|| panic!("inner")).is_err() && is_caught()).unwrap());
        assert!(catch(|| panic!("odd")).is_err());
        assert!(!is_caught());
        let mut waits = true;
        let twice = poll_fn(|_| match std::mem::replace(&mut waits, false) {
            true => Poll::Pending,
            false => panic!("late"),
        });
        let mut caught = pin!(catch_future::<()>(twice));
        let mut context = Context::from_waker(Waker::noop());
        assert!(caught.as_mut().poll(&mut context).is_pending());
        assert!(!is_caught(), "others run between two steps");
        assert!(matches!(caught.as_mut().poll(&mut context), Poll::Ready(Err(_))));
    }
}
