//! Validation of paths in volumes, mounts and security profiles.

use crate::definitions::checks::Errors;
use crate::definitions::volume_source::no_backsteps;

/// Validates a relative path without `..`.
pub fn descending_path(value: &str, path: &str, errors: &mut Errors) {
    if value.starts_with('/') {
        errors.invalid(path, value, "must be a relative path");
    }
    no_backsteps(value, path, errors);
}
