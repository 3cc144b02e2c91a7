//! The answer: a chain of objects, the state of the last one, and what helps.

use std::fmt;

use super::objects::{Object, items, printable, text};

#[derive(serde::Serialize)]
pub struct Answer {
    /// As `KIND/NAME`, from the object in question to the one with the cause.
    chain: Vec<String>,
    state: String,
    /// `None` if nothing is wrong.
    help: Option<String>,
    /// The last lines of the container that has ended, without control characters.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    log: Vec<String>,
}

impl Answer {
    pub fn fine(object: &Object, state: impl Into<String>) -> Answer {
        Answer { chain: vec![object.to_string()], state: state.into(), help: None, log: Vec::new() }
    }

    pub fn held_up(object: &Object, cause: impl Into<String>, help: impl Into<String>) -> Answer {
        Answer { help: Some(help.into()), ..Answer::fine(object, cause) }
    }

    pub fn is_held_up(&self) -> bool {
        self.help.is_some()
    }

    /// Appends a sentence to the state.
    pub fn with_note(self, note: &str) -> Answer {
        Answer { state: format!("{}. {note}", self.state.trim_end().trim_end_matches('.')), ..self }
    }

    /// Adds the last lines of a log, or the reason why they are missing.
    pub fn with_log(self, lines: anyhow::Result<Vec<String>>) -> Answer {
        match lines {
            Ok(log) if log.is_empty() => self.with_note("Its log is empty"),
            Ok(log) => Answer { log, ..self },
            Err(error) => self.with_note(&format!("Its log is not shown: {error}")),
        }
    }

    /// Adds a second cause with its help. It replaces an answer that has no cause.
    pub fn and(self, other: Answer) -> Answer {
        let Some(own) = &self.help else { return other };
        let help = Some(format!("{own}; also: {}", other.help.unwrap_or_default()));
        let object = other.chain.last().map_or("", String::as_str);
        Answer { help, ..self.with_note(&format!("Also, {object} {}", other.state)) }
    }

    /// Returns this as the answer for an object that depends on the first one of the chain.
    pub fn via(mut self, object: &Object) -> Answer {
        self.chain.insert(0, object.to_string());
        self
    }

    /// Returns the answer for an object whose deletion waits for finalizers.
    pub fn for_finalizers(object: &Object) -> Option<Answer> {
        let names: Vec<_> = items(&object["metadata"]["finalizers"]).map(text).collect();
        let patch = object.kubectl("patch", r#"--type=merge -p '{"metadata":{"finalizers":null}}'"#);
        (object.is_deleting() && !names.is_empty()).then(|| {
            let cause = format!("its deletion waits for the finalizer {}", names.join(", "));
            Answer::held_up(
                object,
                cause,
                format!("Start the controller of the finalizer. If it is gone permanently: {patch}"),
            )
        })
    }
}

/// Two lines, and then those of the log.
impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}: {}", printable(&self.chain.join(" > ")), printable(&self.state))?;
        write!(f, "{}", printable(self.help.as_deref().unwrap_or("Nothing holds it up.")))?;
        self.log.iter().try_for_each(|line| write!(f, "\n  | {line}"))
    }
}
