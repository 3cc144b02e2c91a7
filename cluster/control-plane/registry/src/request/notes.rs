//! Warnings for the client and annotations for the audit event of a request.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// Maximum number of warnings and of annotations, because response headers and audit events are limited in size.
/// Further ones are dropped.
const MAX_NOTES: usize = 128;

/// Warnings and annotations of a request. Duplicates are ignored, because a write can run through admission several
/// times.
#[derive(Debug, Default)]
pub struct Notes {
    warnings: Mutex<Vec<String>>,
    annotations: Mutex<BTreeMap<String, String>>,
    /// Annotations only for audit events that contain the request object.
    detailed: Mutex<BTreeMap<String, String>>,
}

impl Notes {
    /// Adds a `Warning` header to the response, regardless of its status.
    pub fn warn(&self, warning: impl Into<String>) {
        let warning = warning.into();
        let mut warnings = self.warnings.lock();
        if warnings.len() < MAX_NOTES && !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }

    /// Adds an annotation to the audit event.
    pub fn annotate(&self, key: impl Into<String>, value: impl Into<String>) {
        insert(&mut self.annotations.lock(), key.into(), value.into());
    }

    /// Adds an annotation that contains parts of the object, for audit level Request and above.
    pub fn annotate_at_request_level(&self, key: impl Into<String>, value: impl Into<String>) {
        insert(&mut self.detailed.lock(), key.into(), value.into());
    }

    pub fn warnings(&self) -> Vec<String> {
        self.warnings.lock().clone()
    }

    /// Returns the annotations of an audit event, with or without those that contain parts of the object.
    pub fn annotations(&self, in_detail: bool) -> BTreeMap<String, String> {
        let mut annotations = self.annotations.lock().clone();
        if in_detail {
            annotations.extend(self.detailed.lock().clone());
        }
        annotations
    }
}

fn insert(annotations: &mut BTreeMap<String, String>, key: String, value: String) {
    if annotations.len() < MAX_NOTES || annotations.contains_key(&key) {
        annotations.insert(key, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_are_deduplicated_and_limited() {
        let notes = Notes::default();
        for n in 0..200 {
            notes.warn("same");
            notes.warn(n.to_string());
            notes.annotate("key", n.to_string());
        }
        let warnings = notes.warnings();
        assert_eq!(warnings.len(), MAX_NOTES);
        assert_eq!(warnings[..2], ["same", "0"]);
        assert_eq!(notes.annotations(true), BTreeMap::from([("key".to_owned(), "199".to_owned())]));
    }
}
