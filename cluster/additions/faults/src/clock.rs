//! The time of a run, and waits that a request to stop ends.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use rustix::time::{ClockId, clock_gettime};
use tokio::signal::unix::{SignalKind, signal};

/// Seconds since the start of a run.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    origin: f64,
}

impl Clock {
    pub fn start() -> Clock {
        Clock { origin: monotonic() }
    }

    pub fn now(self) -> f64 {
        self.convert(monotonic())
    }

    /// Converts a reading of `CLOCK_MONOTONIC`, which all processes of the machine share.
    pub fn convert(self, monotonic: f64) -> f64 {
        monotonic - self.origin
    }
}

fn monotonic() -> f64 {
    let time = clock_gettime(ClockId::Monotonic);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

/// Prints a line to standard error. A closed terminal must not end a run before its faults are undone, so errors are ignored.
pub fn progress(line: &str) {
    use std::io::Write;
    drop(writeln!(std::io::stderr(), "{line}"));
}

/// Request to end a run or a task. Clones share it.
#[derive(Clone, Default)]
pub struct StopRequest(Arc<(Mutex<bool>, Condvar)>);

impl StopRequest {
    /// Returns a request that SIGINT, SIGTERM and SIGHUP set. A second SIGINT or SIGTERM ends the process.
    pub fn on_signals() -> std::io::Result<StopRequest> {
        let stop = StopRequest::default();
        let on_signal = stop.clone();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let inside = runtime.enter();
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        let mut hangup = signal(SignalKind::hangup())?;
        drop(inside);
        std::thread::spawn(move || {
            let mut next = async || tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {} };
            runtime.block_on(async {
                tokio::select! { () = next() => {}, _ = hangup.recv() => {} }
                on_signal.set();
                progress("Stopping. Another Ctrl-C ends at once, and may leave faults in place.");
                next().await;
            });
            std::process::exit(130);
        });
        Ok(stop)
    }

    pub fn set(&self) {
        *self.0.0.lock() = true;
        self.0.1.notify_all();
    }

    pub fn is_set(&self) -> bool {
        *self.0.0.lock()
    }

    /// Waits for `time`, or until the stop is requested.
    pub fn wait(&self, time: Duration) {
        let until = Instant::now() + time;
        let mut requested = self.0.0.lock();
        while !*requested && !self.0.1.wait_until(&mut requested, until).timed_out() {}
    }

    /// Waits for a time that may be negative. Returns false if the stop is requested.
    pub fn pause(&self, seconds: f64) -> bool {
        self.wait(Duration::from_secs_f64(seconds.max(0.0)));
        !self.is_set()
    }

    /// Repeats `attempt` until it succeeds. Returns its last error after `seconds`, or when the stop is requested.
    pub fn retry<T, E>(&self, seconds: f64, mut attempt: impl FnMut() -> Result<T, E>) -> Result<T, E> {
        let clock = Clock::start();
        loop {
            let result = attempt();
            if result.is_ok() || clock.now() >= seconds || !self.pause(0.5) {
                return result;
            }
        }
    }
}

/// A thread that works until it is asked to stop, at the latest when it is dropped.
pub struct Background<T> {
    stop: StopRequest,
    thread: Option<JoinHandle<T>>,
}

impl<T: Send + 'static> Background<T> {
    pub fn start(work: impl FnOnce(&StopRequest) -> T + Send + 'static) -> Background<T> {
        let stop = StopRequest::default();
        let given = stop.clone();
        Background { stop, thread: Some(std::thread::spawn(move || work(&given))) }
    }

    /// Stops the thread, and returns its result.
    pub fn finish(mut self) -> T {
        self.stop.set();
        let thread = self.thread.take().expect("only `finish` and `drop` take the thread");
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

impl<T> Drop for Background<T> {
    fn drop(&mut self) {
        self.stop.set();
        // Its panic has been printed.
        drop(self.thread.take().map(JoinHandle::join));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stop_request_ends_waits_and_retries() {
        let waiting = Background::start(|stop| (stop.pause(3600.0), stop.retry(3600.0, || Err::<(), _>(7))));
        assert_eq!(waiting.finish(), (false, Err(7)));
    }
}
