//! Field selectors.

use super::lookup;
use crate::status::Status;

/// A requirement on a field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldRequirement {
    pub field: String,
    pub value: String,
    /// True for `!=`.
    pub negated: bool,
}

/// A conjunction of field requirements.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct FieldSelector {
    pub requirements: Vec<FieldRequirement>,
}

impl FieldSelector {
    /// Parses the `fieldSelector` query parameter. A backslash escapes `,`, `=` and itself.
    pub fn parse(selector: &str) -> Result<FieldSelector, Status> {
        let mut requirements = Vec::new();
        for part in split_terms(selector).into_iter().filter(|part| !part.is_empty()) {
            let refuse = || {
                let message = format!("invalid selector: '{selector}'; can't understand '{part}'");
                Status::bad_request(message)
            };
            let (field, value, negated) = split_operator(&part).ok_or_else(refuse)?;
            let value = unescape(value).ok_or_else(refuse)?;
            let field = field.to_owned();
            requirements.push(FieldRequirement { field, value, negated });
        }
        Ok(FieldSelector { requirements })
    }

    pub fn is_empty(&self) -> bool {
        self.requirements.is_empty()
    }

    /// Returns the value that `field` must equal, if there is such a requirement.
    pub fn required(&self, field: &str) -> Option<&str> {
        let mut found = self.requirements.iter().filter(|r| r.field == field && !r.negated);
        found.next().map(|r| r.value.as_str())
    }

    /// Matches fields returned by the lookup function `get`; absent fields are "".
    pub fn matches_by<'a>(&self, get: impl Fn(&str) -> Option<&'a str>) -> bool {
        self.requirements.iter().all(|r| (get(&r.field).unwrap_or_default() == r.value) != r.negated)
    }

    /// Matches a list of fields.
    pub fn matches<K: AsRef<str>, V: AsRef<str>>(&self, fields: &[(K, V)]) -> bool {
        self.matches_by(|name| lookup(fields, name))
    }
}

fn split_terms(text: &str) -> Vec<String> {
    let mut terms = vec![String::new()];
    let mut escaped = false;
    for c in text.chars() {
        if c == ',' && !escaped {
            terms.push(String::new());
            continue;
        }
        escaped = c == '\\' && !escaped;
        if let Some(term) = terms.last_mut() {
            term.push(c);
        }
    }
    terms
}

fn split_operator(term: &str) -> Option<(&str, &str, bool)> {
    let mut escaped = false;
    for (i, c) in term.char_indices() {
        let rest = &term[i..];
        if !escaped {
            for (operator, negated) in [("!=", true), ("==", false), ("=", false)] {
                if let Some(value) = rest.strip_prefix(operator) {
                    return Some((&term[..i], value, negated));
                }
            }
        }
        escaped = c == '\\' && !escaped;
    }
    None
}

fn unescape(value: &str) -> Option<String> {
    let mut plain = String::with_capacity(value.len());
    let mut chars = value.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => match chars.next() {
                Some(c @ ('\\' | ',' | '=')) => plain.push(c),
                _ => return None,
            },
            ',' | '=' => return None,
            c => plain.push(c),
        }
    }
    Some(plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field_selectors() {
        let s = FieldSelector::parse(r"spec.nodeName=n1,status.phase!=Failed,a==b\,c").unwrap();
        assert_eq!(s.required("spec.nodeName"), Some("n1"));
        assert_eq!(s.required("a"), Some("b,c"));
        assert!(s.matches(&[("spec.nodeName", "n1"), ("status.phase", "Running"), ("a", "b,c")]));
        assert!(!s.matches(&[("spec.nodeName", "n1")]));
        let error = FieldSelector::parse("abc").unwrap_err();
        assert_eq!(error.message, "invalid selector: 'abc'; can't understand 'abc'");
    }
}
