//! The parts of an object that are checked against its schema.

use crate::json::Map;

/// Objects that a check visits.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Scope {
    #[default]
    All,
    /// Not those that a request has left as they were stored.
    Changed,
}

impl Scope {
    pub(super) fn skips(self, object: &Map) -> bool {
        self == Self::Changed && object.text().is_some()
    }
}
