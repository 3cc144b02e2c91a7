//! Validation errors of fields.

use std::fmt;

use crate::json::Value;

/// Error type, named as in Kubernetes' `field.ErrorType`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FieldErrorKind {
    NotFound,
    Required,
    Duplicate,
    Invalid,
    NotSupported,
    Forbidden,
    TooLong,
    TooMany,
    TypeInvalid,
    Internal,
    /// Placeholder for errors that were only counted; its value is their number.
    Omitted,
}

/// Maximum errors reported per object; [`add`] only counts further ones.
pub const MOST_ERRORS: usize = 100;

impl FieldErrorKind {
    /// The machine-readable `reason` of a `StatusCause`.
    pub fn reason(self) -> &'static str {
        match self {
            Self::NotFound => "FieldValueNotFound",
            Self::Required => "FieldValueRequired",
            Self::Duplicate => "FieldValueDuplicate",
            Self::Invalid => "FieldValueInvalid",
            Self::NotSupported => "FieldValueNotSupported",
            Self::Forbidden => "FieldValueForbidden",
            Self::TooLong => "FieldValueTooLong",
            Self::TooMany => "FieldValueTooMany",
            Self::TypeInvalid => "FieldValueTypeInvalid",
            Self::Internal => "InternalError",
            Self::Omitted => "",
        }
    }

    /// The first words of the message.
    pub fn title(self) -> &'static str {
        match self {
            Self::NotFound => "Not found",
            Self::Required => "Required value",
            Self::Duplicate => "Duplicate value",
            Self::Invalid | Self::TypeInvalid => "Invalid value",
            Self::NotSupported => "Unsupported value",
            Self::Forbidden => "Forbidden",
            Self::TooLong => "Too long",
            Self::TooMany => "Too many",
            Self::Internal => "Internal error",
            Self::Omitted => "Omitted errors",
        }
    }

    fn shows_value(self) -> bool {
        matches!(
            self,
            Self::NotFound
                | Self::Duplicate
                | Self::Invalid
                | Self::NotSupported
                | Self::TypeInvalid
                | Self::Omitted
        )
    }
}

/// An error of one field: `spec.ports[0].port: Invalid value: 0: must be ...`.
#[derive(Clone, Debug, PartialEq)]
pub struct FieldError {
    pub kind: FieldErrorKind,
    /// Path from the object's root: `spec.ports[0].port`, `metadata.labels[a/b]`.
    pub path: String,
    /// The invalid value. Shown if the error type quotes values, unless it is null.
    pub value: Value,
    pub detail: String,
}

impl FieldError {
    pub fn new(
        kind: FieldErrorKind,
        path: impl Into<String>,
        value: impl Into<Value>,
        detail: impl Into<String>,
    ) -> Self {
        let path = path.into();
        let value = value.into();
        let detail = detail.into();
        Self { kind, path, value, detail }
    }

    pub fn required(path: impl Into<String>, detail: impl Into<String>) -> Self {
        Self::new(FieldErrorKind::Required, path, Value::Null, detail)
    }

    pub fn invalid(path: impl Into<String>, value: impl Into<Value>, detail: impl Into<String>) -> Self {
        Self::new(FieldErrorKind::Invalid, path, value, detail)
    }

    pub fn type_invalid(path: impl Into<String>, value: impl Into<Value>, detail: impl Into<String>) -> Self {
        Self::new(FieldErrorKind::TypeInvalid, path, value, detail)
    }

    pub fn duplicate(path: impl Into<String>, value: impl Into<Value>) -> Self {
        Self::new(FieldErrorKind::Duplicate, path, value, "")
    }

    pub fn not_found(path: impl Into<String>, value: impl Into<Value>) -> Self {
        Self::new(FieldErrorKind::NotFound, path, value, "")
    }

    pub fn forbidden(path: impl Into<String>, detail: impl Into<String>) -> Self {
        Self::new(FieldErrorKind::Forbidden, path, Value::Null, detail)
    }

    /// Unsupported value; the detail lists the supported ones in the given order.
    pub fn not_supported<S: AsRef<str>>(
        path: impl Into<String>,
        value: impl Into<Value>,
        supported: impl IntoIterator<Item = S>,
    ) -> Self {
        let mut words: Vec<String> = Vec::new();
        for word in supported {
            words.push(format!("{:?}", word.as_ref()));
        }
        let detail = match words.is_empty() {
            true => String::new(),
            false => format!("supported values: {}", words.join(", ")),
        };
        Self::new(FieldErrorKind::NotSupported, path, value, detail)
    }

    /// A string or serialized value longer than `max` bytes.
    pub fn too_long(path: impl Into<String>, max: usize) -> Self {
        let detail = format!("may not be more than {max} bytes");
        Self::new(FieldErrorKind::TooLong, path, Value::Null, detail)
    }

    /// A list or map with `actual` items where `max` are allowed.
    pub fn too_many(path: impl Into<String>, actual: usize, max: usize) -> Self {
        let detail = format!("must have at most {max} items");
        Self::new(FieldErrorKind::TooMany, path, actual, detail)
    }

    /// The message without the path, as in `StatusCause.message`.
    pub fn body(&self) -> String {
        let mut text = String::from(self.kind.title());
        if self.kind == FieldErrorKind::TooMany {
            text.push_str(&format!(": {}", self.value));
        } else if self.kind.shows_value() && !self.value.is_null() {
            text.push_str(": ");
            match &self.value {
                Value::String(s) => text.push_str(&format!("{s:?}")),
                other => text.push_str(&other.to_string()),
            }
        }
        if !self.detail.is_empty() {
            text.push_str(": ");
            text.push_str(&self.detail);
        }
        text
    }
}

impl fmt::Display for FieldError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.path.is_empty() {
            true => write!(f, "{}", self.body()),
            false => write!(f, "{}: {}", self.path, self.body()),
        }
    }
}

/// Adds an error of an object. After [`MOST_ERRORS`] errors it is only counted, in a last entry of type
/// [`FieldErrorKind::Omitted`]: a large object may have an error in each of its items.
pub fn add(errors: &mut Vec<FieldError>, error: FieldError) {
    let count = match error.kind {
        FieldErrorKind::Omitted => error.value.as_u64().unwrap_or_default(),
        _ => 1,
    };
    let is_full = errors.len() >= MOST_ERRORS;
    if let Some(last) = errors.last_mut().filter(|last| last.kind == FieldErrorKind::Omitted) {
        last.value = (last.value.as_u64().unwrap_or_default() + count).into();
    } else if is_full {
        errors.push(FieldError::new(FieldErrorKind::Omitted, "", count, ""));
    } else {
        errors.push(error);
    }
}

/// [`add`]s several errors.
pub fn extend(errors: &mut Vec<FieldError>, more: impl IntoIterator<Item = FieldError>) {
    for error in more {
        add(errors, error);
    }
}

/// Returns whether the maximum is reached, so that [`add`] only counts.
pub fn is_full(errors: &[FieldError]) -> bool {
    errors.len() > MOST_ERRORS
}

/// Returns the number of [`add`]ed errors, including omitted ones.
pub fn count(errors: &[FieldError]) -> usize {
    let omitted = errors.last().filter(|last| last.kind == FieldErrorKind::Omitted);
    match omitted.and_then(|omitted| omitted.value.as_u64()) {
        Some(omitted) => errors.len() - 1 + omitted as usize,
        None => errors.len(),
    }
}
