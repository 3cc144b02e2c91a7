//! Tests that share a cluster, yet run alone and report alone.
//!
//! The first selected step starts the cluster, and later ones reuse it. A failed step takes its cluster with it: the next
//! step gets a new one. So a step must need nothing from other steps, and must leave the cluster healthy.

use std::sync::{Arc, Mutex};
use std::time::Instant;

use libtest_mimic::Trial;

/// Returns a test that prints its duration.
pub fn test(name: &str, run: impl FnOnce() + Send + 'static) -> Trial {
    Trial::test(name, || {
        let start = Instant::now();
        run();
        eprint!("{:.0} s ", start.elapsed().as_secs_f64());
        Ok(())
    })
}

/// Steps with one fixture, which is dropped after the last selected one.
pub struct Group<F> {
    name: &'static str,
    start: fn() -> F,
    fixture: Arc<Mutex<Option<F>>>,
}

impl<F: Send + 'static> Group<F> {
    pub fn new(name: &'static str, start: fn() -> F) -> Self {
        Self { name, start, fixture: Arc::default() }
    }

    pub fn step(&self, name: &str, run: impl FnOnce(&F) + Send + 'static) -> Trial {
        let slot = self.fixture.clone();
        self.end(name, move |fixture| {
            run(&fixture);
            *slot.lock().expect("no panic under the lock") = Some(fixture);
        })
    }

    /// Returns a step that consumes the fixture.
    pub fn end(&self, name: &str, run: impl FnOnce(F) + Send + 'static) -> Trial {
        let slot = self.fixture.clone();
        let start = self.start;
        test(&format!("{}::{name}", self.name), move || {
            let running = slot.lock().expect("no panic under the lock").take();
            run(running.unwrap_or_else(start));
        })
    }
}
