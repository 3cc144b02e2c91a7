//! Simulated clocks. Replaces `clock_gettime` of the C library, so that the code under test needs no clock argument.
//!
//! Inside of a [`Process`](crate::process::Process) the time is that of its tokio runtime; elsewhere it is the start of the
//! current tick.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::Instant;

/// Wall clock at the start of a run, in seconds since the Unix epoch: 2030-01-01T00:00:00Z.
const WALL_START_S: i64 = 1_893_456_000;
/// Monotonic clock at the start of a run. Times before the start must be representable.
const MONOTONIC_START: Duration = Duration::from_secs(1_000_000);

static IS_SIMULATED: AtomicBool = AtomicBool::new(false);
static TICK_MS: AtomicU64 = AtomicU64::new(0);
static WALL_ERROR_S: AtomicI64 = AtomicI64::new(0);
static START: OnceLock<Instant> = OnceLock::new();

/// Switches this program to simulated time, and sets that to zero.
pub fn simulate() {
    IS_SIMULATED.store(true, Relaxed);
    set_tick(Duration::ZERO);
    START.get_or_init(Instant::now);
}

/// Sets the start of the current tick.
pub fn set_tick(start: Duration) {
    TICK_MS.store(start.as_millis() as u64, Relaxed);
}

/// Sets the error of the wall clock, in seconds.
pub fn set_wall_error(seconds: i64) {
    WALL_ERROR_S.store(seconds, Relaxed);
}

/// Returns the time since the start of the run.
pub fn now() -> Duration {
    since_start(Instant::now())
}

/// Returns the time from the start of the run until `instant`.
pub fn since_start(instant: Instant) -> Duration {
    instant.saturating_duration_since(*START.get().expect("simulated time"))
}

/// Replaces clock_gettime(2).
///
/// # Safety
/// `time` must be valid for a write.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> libc::c_int {
    let (elapsed, start_s) = match (IS_SIMULATED.load(Relaxed), clock) {
        (true, libc::CLOCK_MONOTONIC) => (MONOTONIC_START + Duration::from_millis(TICK_MS.load(Relaxed)), 0),
        (true, libc::CLOCK_REALTIME) => (now(), WALL_START_S + WALL_ERROR_S.load(Relaxed)),
        // SAFETY: the caller's arguments are passed on unchanged.
        _ => return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) } as libc::c_int,
    };
    let tv_sec = start_s + elapsed.as_secs() as i64;
    let tv_nsec = elapsed.subsec_nanos().into();
    // SAFETY: guaranteed by the caller.
    unsafe { time.write(libc::timespec { tv_sec, tv_nsec }) };
    0
}
