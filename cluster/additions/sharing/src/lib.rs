//! Decides what may be shown in output that is made for sharing: the support bundle, and the reports of rehearsals.
//!
//! Invariant: only what is on the list `list.txt` is shown, and only if it has the listed form. Everything else becomes [`HIDDEN`].
//! Of free text, only the program's own messages are shown, with the names that listed fields have. No I/O.
//!
//! - `list`: the fields and their forms; `fields`: finds them in objects and documents
//! - `text`: recognizes messages; `output`: logs, and other output of programs

mod fields;
mod list;
mod output;
#[cfg(test)]
mod tests;
mod text;

use std::collections::{BTreeSet, HashSet};
use std::hash::RandomState;
use std::sync::OnceLock;

/// Stands for anything that is not shown.
pub const HIDDEN: &str = "[hidden]";

/// Makes the shareable versions of objects and texts.
pub struct Filter {
    /// The string literals of the program.
    literals: HashSet<&'static str>,
    messages: OnceLock<text::Messages>,
    /// Values of the listed fields of names and images that it has learned.
    names: BTreeSet<String>,
    /// Gives equal labels equal placeholders. Its key is never shown.
    hasher: RandomState,
}

impl Filter {
    /// `literals` has the string literals in the source of the program, one on each line.
    pub fn new(literals: &'static str) -> Self {
        Self {
            literals: literals.lines().collect(),
            messages: OnceLock::new(),
            names: BTreeSet::new(),
            hasher: RandomState::new(),
        }
    }
}

/// Returns a text that stands for a name, if it has the form of one. The API accepts any text for some names.
pub fn name(text: &str) -> &str {
    if list::is_name(text) { text } else { HIDDEN }
}

/// Like [`name`], for an image.
pub fn image(text: &str) -> &str {
    if list::is_image(text) { text } else { HIDDEN }
}
