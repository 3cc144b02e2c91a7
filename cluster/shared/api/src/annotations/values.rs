//! The types of the annotations that users set. Admission refuses new values of no such type.
//!
//! A stored object can still have any value. So its reader asks [`is_on`] or [`is_off`], whichever keeps the data in doubt.

use std::time::Duration;

use super::{ERASED_BY_CLAIM, ERASED_BY_CLASS};
use crate::formats::{names, settings};

/// Longest pause or hook of a backup. Other backups of the node wait meanwhile.
pub const LONGEST_BACKUP_LIMIT: Duration = Duration::from_secs(300);

/// The type of an annotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Values {
    Switch,
    /// A switch, or this word in any case.
    SwitchOr(&'static str),
    /// A switch, or a value that a volume has inherited.
    InheritedSwitch,
    OneOf(&'static [&'static str]),
    /// See [`backup_limit`].
    BackupLimit,
    /// See [`command`].
    Command,
    /// Names of namespaces with commas, or `*`.
    Namespaces,
    /// The same, where a slash and a host may follow a name. With a description.
    HostsOfNamespaces(&'static str),
    /// Text with this description. The component that reads it reports what it cannot use.
    Text(&'static str),
}

impl Values {
    pub fn accepts(self, text: &str) -> bool {
        let is_switch = settings::switch(text).is_ok();
        let is_namespace =
            |name: &str| matches!(name.trim(), "" | "*") || names::label(name.trim()).is_empty();
        match self {
            Values::Switch => is_switch,
            Values::SwitchOr(word) => is_switch || is_word(text, word),
            Values::InheritedSwitch => is_on(text) || erases_data(text),
            Values::OneOf(words) => words.contains(&text),
            Values::BackupLimit => backup_limit(text).is_some(),
            Values::Command => command(text).is_some(),
            Values::Namespaces => text.split(',').all(is_namespace),
            Values::HostsOfNamespaces(_) => {
                let mut entries = text.split(',').flat_map(str::split_whitespace);
                entries.all(|entry| is_namespace(entry.split_once('/').map_or(entry, |(name, _)| name)))
            }
            Values::Text(_) => true,
        }
    }

    /// Describes the values, in Markdown.
    pub fn description(self) -> String {
        match self {
            Values::Switch | Values::InheritedSwitch => "`true` or `false`".to_owned(),
            Values::SwitchOr(word) => format!("`true`, `false` or `{word}`"),
            Values::OneOf(words) => format!("one of `{}`", words.join("`, `")),
            Values::BackupLimit => "a duration above 0 and of at most `5m`".to_owned(),
            Values::Command => "a shell line, or a JSON array of strings".to_owned(),
            Values::Namespaces => "namespaces with commas, or `*`".to_owned(),
            Values::HostsOfNamespaces(description) | Values::Text(description) => description.to_owned(),
        }
    }
}

/// Returns whether a stored switch is clearly on.
pub fn is_on(value: &str) -> bool {
    base::switch::parse(value) == Some(true)
}

/// Returns whether a stored switch is clearly off.
pub fn is_off(value: &str) -> bool {
    base::switch::parse(value) == Some(false)
}

/// Returns whether a stored value is `word`, in any case.
pub fn is_word(value: &str, word: &str) -> bool {
    value.trim().eq_ignore_ascii_case(word)
}

/// Returns whether a value of [`super::KEEP_DATA`] clearly asks to erase the data.
pub fn erases_data(value: &str) -> bool {
    is_off(value) || matches!(value, ERASED_BY_CLAIM | ERASED_BY_CLASS)
}

/// Parses the time limit of a backup's pause or hook.
pub fn backup_limit(text: &str) -> Option<Duration> {
    settings::duration(text).ok().filter(|time| !time.is_zero() && *time <= LONGEST_BACKUP_LIMIT)
}

/// Parses the command of a hook into a program and its arguments.
pub fn command(text: &str) -> Option<Vec<String>> {
    let text = text.trim();
    // A line that also ends with a bracket may be a mistyped array, which would succeed as a test of the shell.
    let begins_with_test = (text.starts_with("[ ") || text.starts_with("[[ ")) && !text.ends_with(']');
    if text.starts_with('[') && !begins_with_test {
        return serde_json::from_str::<Vec<String>>(text).ok().filter(|words| !words.is_empty());
    }
    Some(vec!["/bin/sh".to_owned(), "-c".to_owned(), text.to_owned()])
}
