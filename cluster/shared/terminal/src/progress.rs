//! Progress output: one line per step, with its duration.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use anyhow::Result;
use indicatif::{ProgressBar, ProgressStyle};

static HAS_SPINNERS: AtomicBool = AtomicBool::new(true);

/// Turns off the spinners, which go to standard error.
pub fn hide_spinners() {
    HAS_SPINNERS.store(false, Ordering::Relaxed);
}

/// Runs `work` and prints its name and duration. On a terminal, a spinner shows that it runs.
pub fn step<T>(name: &str, work: impl FnOnce() -> Result<T>) -> Result<T> {
    step_with_bar(name, |_| work())
}

/// Same as [`step`], but `work` can change the message beside the spinner.
pub fn step_with_bar<T>(name: &str, work: impl FnOnce(&ProgressBar) -> Result<T>) -> Result<T> {
    let start = Instant::now();
    let bar =
        if HAS_SPINNERS.load(Ordering::Relaxed) { ProgressBar::new_spinner() } else { ProgressBar::hidden() };
    bar.set_message(name.to_owned());
    bar.set_style(ProgressStyle::with_template("  {spinner} {msg}").expect("valid template"));
    bar.enable_steady_tick(std::time::Duration::from_millis(100));
    let result = work(&bar);
    bar.finish_and_clear();
    let outcome = if result.is_ok() { "ok" } else { "failed" };
    println!("  {name:<28} {outcome:<6} {:>6} ms", start.elapsed().as_millis());
    result
}
