//! Report of excluded and unreadable objects, with reasons.

use std::collections::BTreeMap;
use std::fmt::{Display, Formatter, Result};

use api::annotations::other_products::{foreign_keys, foreign_kinds};

/// Objects of the old cluster that were not imported or exported.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Report {
    is_export: bool,
    /// Number of excluded objects by kind and reason.
    left_out: BTreeMap<(String, &'static str), usize>,
    /// Key and reason of each object that cannot be read.
    unreadable: Vec<(String, String)>,
    /// Number of objects that need a controller of another product, by kind and advice.
    foreign: BTreeMap<(String, &'static str), usize>,
}

impl Report {
    pub(crate) fn of_export() -> Self {
        Self { is_export: true, ..Self::default() }
    }

    /// Counts an object that has no effect, or less, in the new cluster.
    pub(crate) fn needs_replacement(&mut self, kind: &str, advice: &'static str) {
        *self.foreign.entry((kind.to_owned(), advice)).or_default() += 1;
    }

    pub fn leave_out(&mut self, kind: &str, reason: &'static str) {
        *self.left_out.entry((kind.to_owned(), reason)).or_default() += 1;
    }

    /// Counts an object whose kind, annotations or labels Trireme does not act on.
    pub fn note_foreign(&mut self, object: &api::json::Value) {
        let kind = object["kind"].as_str().unwrap_or_default();
        let keys =
            foreign_keys(object).filter(|_| matches!(kind, "Service" | "Node")).map(|(_, advice)| advice);
        if let Some(advice) = foreign_kinds(object).map(|kinds| kinds.advice).into_iter().chain(keys).next() {
            self.needs_replacement(kind, advice);
        }
    }

    /// Returns the key and the reason of each object that cannot be read.
    pub fn unreadable_objects(&self) -> &[(String, String)] {
        &self.unreadable
    }

    pub fn unreadable(&mut self, key: &str, reason: impl Display) {
        self.unreadable.push((key.to_owned(), reason.to_string()));
    }
}

impl Display for Report {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let (moved, foreign) = match self.is_export {
            true => ("exported", "Exported, but Kubernetes needs something else for them"),
            false => ("imported", "Imported, but without effect unless you keep their controller"),
        };
        if !self.left_out.is_empty() {
            writeln!(f, "\nNot {moved}:")?;
        }
        for ((kind, reason), count) in &self.left_out {
            writeln!(f, "  {count:>6}  {kind}: {reason}")?;
        }
        if !self.unreadable.is_empty() {
            writeln!(f, "\nNot {moved}, because they cannot be read:")?;
        }
        for (key, reason) in &self.unreadable {
            writeln!(f, "  {key}: {reason}")?;
        }
        if !self.foreign.is_empty() {
            writeln!(f, "\n{foreign}:")?;
        }
        self.foreign
            .iter()
            .try_for_each(|((kind, advice), count)| writeln!(f, "  {count:>6}  {kind}: {advice}"))
    }
}
