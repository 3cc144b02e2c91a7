//! Long-running tasks by name. Each has a span for its log lines, and a state that the support bundle shows.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use jiff::Timestamp;
use tracing::Instrument;

/// Name of the span of a task, and of its field with the task's name.
pub const SPAN: &str = "task";
pub const NAME_FIELD: &str = "name";
/// Characters of a warning that are kept.
const WARNING_LENGTH: usize = 500;

static TASKS: Mutex<BTreeMap<String, Task>> = Mutex::new(BTreeMap::new());

#[derive(Clone, Copy, Debug, Default)]
enum State {
    #[default]
    Running,
    /// It has returned.
    Ended,
    /// It was dropped, as the controllers are when their server stops leading.
    Stopped,
}

#[derive(Default)]
struct Task {
    state: State,
    since: Timestamp,
    starts: u64,
    last_warning: Option<(Timestamp, String)>,
}

fn update<T>(name: &str, change: impl FnOnce(&mut Task) -> T) -> T {
    change(TASKS.lock().unwrap_or_else(PoisonError::into_inner).entry(name.to_owned()).or_default())
}

/// One run of a task. It records its end when it is dropped, unless a later run has started.
struct Run {
    name: &'static str,
    number: u64,
    end: State,
}

impl Run {
    fn start(name: &'static str) -> Run {
        update(name, |task| {
            *task = Task {
                state: State::Running,
                since: Timestamp::now(),
                starts: task.starts + 1,
                last_warning: task.last_warning.take(),
            };
            Run { name, number: task.starts, end: State::Stopped }
        })
    }

    fn finish(mut self) {
        self.end = State::Ended;
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        update(self.name, |task| {
            if task.starts == self.number {
                task.state = self.end;
                task.since = Timestamp::now();
            }
        });
    }
}

/// Registers a task from its first poll on. Tasks that it spawns belong to it with `Instrument::in_current_span`.
pub fn named<F: Future>(name: &'static str, task: F) -> impl Future<Output = F::Output> {
    // At the level of errors, so that no filter separates a warning from its task.
    let task = Box::pin(task.instrument(tracing::error_span!(parent: None, SPAN, { NAME_FIELD } = name)));
    async move {
        let run = Run::start(name);
        let output = task.await;
        run.finish();
        output
    }
}

/// Records a warning or an error that a task has logged.
pub fn record_warning(name: &str, text: &str) {
    update(name, |task| {
        task.last_warning = Some((Timestamp::now(), text.chars().take(WARNING_LENGTH).collect()))
    });
}

/// Returns a line for each task of this process.
pub fn report() -> String {
    let tasks = TASKS.lock().unwrap_or_else(PoisonError::into_inner);
    let line = |(name, Task { state, since, starts, last_warning }): (&String, &Task)| {
        let warning =
            last_warning.as_ref().map_or("none".to_owned(), |(time, text)| format!("{time:.0} {text:?}"));
        format!("{name}: {state:?} since {since:.0}, starts: {starts}, last warning: {warning}\n")
    };
    tasks.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;

    fn line() -> String {
        report().lines().find(|line| line.starts_with("a:")).unwrap().to_owned()
    }

    #[test]
    fn the_report_follows_the_newest_run() {
        let mut context = Context::from_waker(Waker::noop());
        let [mut first, mut second] = [(); 2].map(|()| Box::pin(named("a", std::future::pending::<()>())));
        assert!(
            first.as_mut().poll(&mut context).is_pending() && second.as_mut().poll(&mut context).is_pending()
        );
        drop(first);
        assert!(
            line().starts_with("a: Running") && line().ends_with("starts: 2, last warning: none"),
            "{}",
            line()
        );
        record_warning("a", "two\nlines");
        drop(second);
        assert!(line().starts_with("a: Stopped") && line().ends_with(r#" "two\nlines""#), "{}", line());
        assert!(Box::pin(named("a", async {})).as_mut().poll(&mut context).is_ready());
        assert!(line().starts_with("a: Ended"), "{}", line());
    }
}
