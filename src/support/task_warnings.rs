//! Passes the warnings and errors that a task logs to its record in [`base::tasks`].

use base::tasks;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};
use tracing_subscriber::layer::{Context, Layer};
use tracing_subscriber::registry::LookupSpan;

pub struct TaskWarnings;

#[derive(Default)]
struct TaskName(String);

impl Visit for TaskName {
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == tasks::NAME_FIELD {
            value.clone_into(&mut self.0);
        }
    }

    fn record_debug(&mut self, _: &Field, _: &dyn std::fmt::Debug) {}
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for TaskWarnings {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        if let Some(span) = context.span(id).filter(|span| span.name() == tasks::SPAN) {
            let mut name = TaskName::default();
            attributes.record(&mut name);
            span.extensions_mut().insert(name);
        }
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        if *event.metadata().level() > Level::WARN {
            return;
        }
        for span in context.event_scope(event).into_iter().flatten() {
            let mut text = String::new();
            if let Some(TaskName(name)) = span.extensions().get()
                && DefaultFields::new().format_fields(Writer::new(&mut text), event).is_ok()
            {
                tasks::record_warning(name, &text);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    #[test]
    fn a_task_keeps_its_last_warning() {
        tracing::subscriber::with_default(tracing_subscriber::registry().with(TaskWarnings), || {
            futures::executor::block_on(tasks::named("logging", async {
                tracing::warn!(disk = 1, "full");
                tracing::info!("routine");
            }));
            tracing::warn!("of no task");
        });
        let report = tasks::report();
        let line = report.lines().find(|line| line.starts_with("logging: Ended")).unwrap();
        assert!(line.ends_with(r#""full disk=1""#), "{line}");
    }
}
