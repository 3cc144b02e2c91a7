//! Applies the list to logs, metrics, and other output of programs.

use std::sync::LazyLock;

use regex::{Captures, Regex};

use crate::list::{self, Form, Source};
use crate::{Filter, HIDDEN};

/// The parts of a log line before its message: those of `journalctl --output=short-iso`, and the program's time and level.
static HEAD: LazyLock<Regex> = LazyLock::new(|| {
    let time = r"\d{4}-\d\d-\d\dT[\d:.+Z-]+";
    let pattern = format!(
        r"(?-u)^(?:{time} [\w.-]+ [\w.-]+(?:\[\d+\])?: )?(?:{time} +(?:TRACE|DEBUG|INFO|WARN|ERROR) )?"
    );
    Regex::new(&pattern).expect("valid pattern")
});
static FIELD: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r#"^( ?([a-z_]+)=)(?:"([^"\\]*)"|([^ ]*))"#).expect("valid pattern"));
static SPAN: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"^(task|connection)\{([^{}]*)\}: ?").expect("valid pattern"));
static QUOTED: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r#""((?:[^"\\]|\\.)*)""#).expect("valid pattern"));

impl Filter {
    /// Returns the shareable version of a log in text or JSON.
    pub fn log(&self, log: &str) -> String {
        log.lines().map(|line| self.log_line(line) + "\n").collect()
    }

    fn log_line(&self, line: &str) -> String {
        let (head, mut rest) = line.split_at(HEAD.find(line).map_or(0, |head| head.end()));
        let mut shown = head.to_owned();
        if let Ok(entry) = api::json::parse(rest.as_bytes()) {
            return shown + &self.document(&entry).to_string();
        }
        while let Some(span) = SPAN.captures(rest) {
            shown += &format!("{}{{{}}}: ", &span[1], self.log_fields(&span[2]));
            rest = &rest[span[0].len()..];
        }
        let first_field = rest.match_indices(' ').find(|(at, _)| FIELD.is_match(&rest[*at..]));
        let (message, fields) = rest.split_at(first_field.map_or(rest.len(), |(at, _)| at));
        // After a message that has a foreign part, a text such as `name=x` may belong to that part.
        match self.literals.contains(message) {
            true => shown + message + &self.log_fields(fields),
            false => shown + &self.text(rest),
        }
    }

    /// The first field that is no name may contain anything, also text that looks like further fields.
    fn log_fields(&self, mut fields: &str) -> String {
        let mut shown = String::new();
        while let Some(field) = FIELD.captures(fields) {
            let value = field.get(3).or(field.get(4)).map_or("", |value| value.as_str());
            let value =
                value.strip_prefix("Some(").and_then(|inner| inner.strip_suffix(')')).unwrap_or(value);
            match list::form(Source::Program, "", &field[2]) {
                Some(form @ (Form::Name | Form::Image))
                    if self.value(form, value) == value || self.literals.contains(value) =>
                {
                    shown += &field[0];
                    fields = &fields[field[0].len()..];
                }
                Some(_) => return shown + &field[1] + &self.text(&fields[field[1].len()..]),
                None => break,
            }
        }
        let rest = fields.trim_start();
        shown + &fields[..fields.len() - rest.len()] + &self.text(rest)
    }

    /// Returns the shareable version of this program's tables, whose cells are separated by two spaces or more.
    pub fn table(&self, output: &str) -> String {
        static CELL: LazyLock<Regex> =
            LazyLock::new(|| Regex::new(r"[^ \n]+(?: [^ \n]+)*").expect("valid pattern"));
        let cell = |cell: &Captures<'_>| match self.literals.contains(&cell[0]) {
            true => cell[0].to_owned(),
            false => self.text(&cell[0]),
        };
        CELL.replace_all(output, cell).into_owned()
    }

    /// Returns the shareable version of the lines of `base::tasks::report`.
    pub fn tasks(&self, report: &str) -> String {
        const WARNING: &str = ", last warning: ";
        let line = |line: &str| match line.split_once(WARNING) {
            Some((state, warning)) if self.is_task(state) => {
                format!(
                    "{state}{WARNING}{}\n",
                    if warning == "none" { warning.to_owned() } else { self.text(warning) }
                )
            }
            _ => self.text(line) + "\n",
        };
        report.lines().map(line).collect()
    }

    fn is_task(&self, state: &str) -> bool {
        static STATE: LazyLock<Regex> = LazyLock::new(|| {
            Regex::new(r"^(.*): (?:Running|Ended|Stopped) since [0-9TZ:-]+, starts: [0-9]+$")
                .expect("valid pattern")
        });
        STATE.captures(state).is_some_and(|parts| self.literals.contains(&parts[1]))
    }

    /// Returns the shareable version of metrics in the format of Prometheus. Their labels have names, never free text.
    pub fn metrics(&self, metrics: &str) -> String {
        replace_quoted(metrics, |label| {
            list::is_name(label) || self.text(label) == label || self.literals.contains(label)
        })
    }

    /// Returns the shareable version of a tool's output that has free text only in quotes, such as the comments of nftables.
    pub fn quoted(&self, output: &str) -> String {
        replace_quoted(output, |text| self.text(text) == text)
    }
}

fn replace_quoted(output: &str, is_shown: impl Fn(&str) -> bool) -> String {
    let replace =
        |found: &Captures<'_>| format!("\"{}\"", if is_shown(&found[1]) { &found[1] } else { HIDDEN });
    output.lines().map(|line| QUOTED.replace_all(line, replace).into_owned() + "\n").collect()
}
