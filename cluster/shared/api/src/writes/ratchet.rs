//! Validation ratcheting: an update may keep the violations of the stored object, which an earlier release accepted.

use std::collections::HashMap;

use crate::field::{FieldError, FieldErrorKind};

/// Removes from `errors` those that the stored object has too, and returns them. List indexes are ignored, so that items
/// can move, but not multiply.
pub(crate) fn take_existing(errors: &mut Vec<FieldError>, stored: &[FieldError]) -> Vec<FieldError> {
    let mut allowed: HashMap<_, usize> = HashMap::new();
    for error in stored {
        *allowed.entry(key(error)).or_default() += 1;
    }
    let is_existing = |error: &mut FieldError| match allowed.get_mut(&key(error)) {
        Some(count) if *count > 0 => {
            *count -= 1;
            true
        }
        _ => false,
    };
    errors.extract_if(.., is_existing).collect()
}

fn key(error: &FieldError) -> (FieldErrorKind, String, String) {
    let parts = error.path.split(['[', ']']).filter(|part| part.parse::<usize>().is_err());
    (error.kind, parts.collect(), error.body())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn violations_may_stay_and_move_but_not_change_or_multiply() {
        let error = |path: &str, value: &str| FieldError::invalid(path, value, "is wrong");
        let stored = [error("list[1].name", "a")];
        for (new, remaining) in [
            (vec![error("list[1].name", "a")], 0),
            (vec![error("list[0].name", "a")], 0),
            (vec![error("list[1].name", "b")], 1),
            (vec![error("list[1].path", "a")], 1),
            (vec![error("list[1].name", "a"), error("list[2].name", "a")], 1),
        ] {
            let mut errors = new.clone();
            let existing = take_existing(&mut errors, &stored);
            assert_eq!((errors.len(), existing.len()), (remaining, new.len() - remaining), "{new:?}");
        }
    }
}
