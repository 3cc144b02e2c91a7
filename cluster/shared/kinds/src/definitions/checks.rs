//! Validation shared by many kinds. [`Errors`] collects the errors. Checks take the path of the validated value.

use std::collections::HashSet;

use std::net::IpAddr;

use api::field::{self, FieldError};
use api::formats::names;
use api::formats::quantity::Quantity;
use api::json::{Value, get, has, int, items, same, text, texts};
use api::meta::{self, IMMUTABLE};

const NEGATIVE: &str = "must be greater than or equal to 0";

/// A function of [`names`].
pub type NameCheck = fn(&str) -> Vec<String>;

/// Returns the path of a field; `path` is empty for the object itself.
fn join(path: &str, field: &str) -> String {
    if path.is_empty() { field.to_owned() } else { format!("{path}.{field}") }
}

/// Validation errors, in the order in which they were found.
#[derive(Default)]
pub struct Errors(pub Vec<FieldError>);

impl Errors {
    pub fn push(&mut self, error: FieldError) {
        field::add(&mut self.0, error);
    }

    pub fn extend(&mut self, errors: impl IntoIterator<Item = FieldError>) {
        field::extend(&mut self.0, errors);
    }

    pub fn required(&mut self, path: impl Into<String>, detail: impl Into<String>) {
        self.push(FieldError::required(path, detail));
    }

    pub fn invalid(&mut self, path: impl Into<String>, value: impl Into<Value>, detail: impl Into<String>) {
        self.push(FieldError::invalid(path, value, detail));
    }

    pub fn forbidden(&mut self, path: impl Into<String>, detail: impl Into<String>) {
        self.push(FieldError::forbidden(path, detail));
    }

    pub fn duplicate(&mut self, path: impl Into<String>, value: impl Into<Value>) {
        self.push(FieldError::duplicate(path, value));
    }

    pub fn not_found(&mut self, path: impl Into<String>, value: impl Into<Value>) {
        self.push(FieldError::not_found(path, value));
    }

    /// Adds an error per reason.
    pub fn reasons(&mut self, path: &str, value: &str, reasons: Vec<String>) {
        for reason in reasons {
            self.invalid(path, value, reason);
        }
    }

    /// Requires a non-empty string.
    pub fn present(&mut self, object: &Value, path: &str, field: &str) -> bool {
        let there = !text(object, field).is_empty();
        if !there {
            self.required(join(path, field), "");
        }
        there
    }

    /// Requires one of the allowed values.
    pub fn one_of(&mut self, path: &str, value: &str, allowed: &[&str]) {
        match value {
            "" => self.required(path, ""),
            value => self.one_of_or_empty(path, value, allowed),
        }
    }

    /// Requires one of the allowed values; an empty string is not one of them.
    pub fn supported(&mut self, path: &str, value: &str, allowed: &[&str]) {
        if !allowed.contains(&value) {
            self.push(FieldError::not_supported(path, value, allowed));
        }
    }

    /// Like [`Self::supported`], for a field that may be absent.
    pub fn supported_if_set(&mut self, object: &Value, path: &str, field: &str, allowed: &[&str]) {
        if let Some(value) = get(object, field).as_str() {
            self.supported(&join(path, field), value, allowed);
        }
    }

    /// Checks the syntax of a string, if present.
    pub fn name_if_set(&mut self, object: &Value, path: &str, field: &str, rule: NameCheck) {
        if let Some(value) = get(object, field).as_str() {
            self.reasons(&join(path, field), value, rule(value));
        }
    }

    /// Requires a non-empty string with this syntax.
    pub fn required_name(&mut self, object: &Value, path: &str, field: &str, rule: NameCheck) {
        if self.present(object, path, field) {
            self.name_if_set(object, path, field, rule);
        }
    }

    /// Checks the number of items of a list.
    pub fn at_most(&mut self, object: &Value, path: &str, field: &str, max: usize) {
        let count = items(object, field).len();
        if count > max {
            self.push(FieldError::too_many(join(path, field), count, max));
        }
    }

    /// Requires `DOMAIN/PATH` of at most `max` bytes.
    pub fn controller_name(&mut self, path: &str, value: &str, max: usize) {
        if value.is_empty() {
            return self.required(path, "");
        }
        if value.len() > max {
            self.push(FieldError::too_long(path, max));
        }
        for (part, reason) in names::domain_prefixed_path(value) {
            self.invalid(path, part, reason);
        }
    }

    /// Validates the metadata in a template for claims: it may only have labels and annotations.
    pub fn template_metadata(&mut self, metadata: &Value, path: &str) {
        meta::validate_annotations(get(metadata, "annotations"), &join(path, "annotations"), &mut self.0);
        self.labels(get(metadata, "labels"), &join(path, "labels"));
        for (field, _) in metadata.as_object().into_iter().flatten() {
            match field.as_str() {
                "labels" | "annotations" => {}
                // Kubernetes' message has this name.
                "uid" => self.forbidden(join(path, "uID"), "cannot be set"),
                field => self.forbidden(join(path, field), "cannot be set"),
            }
        }
    }

    /// Requires one of the allowed values, or an empty string.
    pub fn one_of_or_empty(&mut self, path: &str, value: &str, allowed: &[&str]) {
        if !value.is_empty() && !allowed.contains(&value) {
            self.push(FieldError::not_supported(path, value, allowed));
        }
    }

    /// Checks that a number is not negative, if present.
    pub fn non_negative(&mut self, object: &Value, path: &str, field: &str) {
        if let Some(number) = int(object, field)
            && number < 0
        {
            self.invalid(join(path, field), number, NEGATIVE);
        }
    }

    /// Checks that a number is greater than zero, if present.
    pub fn positive(&mut self, object: &Value, path: &str, field: &str) {
        if let Some(number) = int(object, field)
            && number <= 0
        {
            self.invalid(format!("{path}.{field}"), number, "must be greater than 0");
        }
    }

    /// Checks that a number is within limits, if present.
    pub fn in_range(&mut self, object: &Value, path: &str, field: &str, low: i64, high: i64) {
        if let Some(number) = int(object, field)
            && !(low..=high).contains(&number)
        {
            self.invalid(format!("{path}.{field}"), number, names::range(low, high));
        }
    }

    /// Checks that a field did not change.
    pub fn immutable(&mut self, new: &Value, old: &Value, path: &str) {
        if !same(get(new, path), get(old, path)) {
            self.invalid(path, get(new, path).clone(), IMMUTABLE);
        }
    }

    /// Validates a port number.
    pub fn port(&mut self, path: &str, number: i64) {
        for reason in names::port(number) {
            self.invalid(path, number, reason);
        }
    }

    /// Validates a port number or name.
    pub fn port_or_name(&mut self, path: &str, port: &Value) {
        match port {
            Value::String(name) => self.reasons(path, name, names::port_name(name)),
            port => self.port(path, port.as_i64().unwrap_or_default()),
        }
    }

    /// Validates labels, or a selector map.
    pub fn labels(&mut self, labels: &Value, path: &str) {
        meta::validate_labels(labels, path, &mut self.0);
    }

    /// Validates the name of a CSI driver.
    pub fn driver_name(&mut self, name: &str, path: &str) {
        const LONGEST: usize = 63;
        if name.is_empty() {
            return self.required(path, "");
        }
        if name.len() > LONGEST {
            self.push(FieldError::too_long(path, LONGEST));
        }
        self.reasons(path, name, names::subdomain(&name.to_lowercase()));
    }

    /// Checks that a quantity is greater than zero, if present.
    pub fn positive_quantity(&mut self, object: &Value, path: &str, field: &str) {
        let Ok(quantity) = Quantity::from_json(get(object, field)) else { return };
        if quantity.is_zero() || quantity.is_negative() {
            self.invalid(format!("{path}.{field}"), quantity.to_string(), "must be positive");
        }
    }

    /// Validates status conditions. Their types must be unique.
    pub fn conditions(&mut self, conditions: &[Value], path: &str) {
        let mut seen: HashSet<&str> = HashSet::new();
        for (i, condition) in conditions.iter().enumerate() {
            let at = format!("{path}[{i}].type");
            let kind = text(condition, "type");
            if !seen.insert(kind) {
                self.duplicate(at.as_str(), kind);
            }
            if kind.is_empty() {
                self.required(at, "");
            }
        }
    }

    /// Validates a list of `metav1.Condition`.
    pub fn standard_conditions(&mut self, conditions: &[Value], path: &str) {
        let mut seen: HashSet<&str> = HashSet::new();
        for (i, condition) in conditions.iter().enumerate() {
            let at = format!("{path}[{i}]");
            let kind = text(condition, "type");
            if !seen.insert(kind) {
                self.duplicate(format!("{at}.type"), kind);
            }
            self.reasons(&format!("{at}.type"), kind, names::qualified(kind));
            self.supported(&format!("{at}.status"), text(condition, "status"), &["False", "True", "Unknown"]);
            self.non_negative(condition, &at, "observedGeneration");
            if !has(condition, "lastTransitionTime") {
                self.required(format!("{at}.lastTransitionTime"), "");
            }
            self.required_name(condition, &at, "reason", names::condition_reason);
            for (field, max) in [("reason", 1024), ("message", 32 * 1024)] {
                if text(condition, field).len() > max {
                    self.push(FieldError::too_long(join(&at, field), max));
                }
            }
        }
    }

    /// Parses a quantity and checks that it is not negative.
    pub fn quantity(&mut self, value: &Value, path: &str) -> Option<Quantity> {
        let text = match value {
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        match Quantity::from_json(value) {
            Ok(quantity) => {
                if quantity.is_negative() {
                    self.invalid(path, text, NEGATIVE);
                }
                Some(quantity)
            }
            Err(error) => {
                self.invalid(path, text, error.to_string());
                None
            }
        }
    }

    /// Parses an IP address; adds an error if it is invalid or ambiguous.
    pub fn ip(&mut self, path: &str, value: &str) -> Option<IpAddr> {
        let detail = match value.parse::<IpAddr>() {
            Ok(address) if address == address.to_canonical() => return Some(address),
            Ok(_) => "must not be an IPv4-mapped IPv6 address",
            Err(_) if has_leading_zeros(value) => "must not have leading 0s",
            Err(_) => "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)",
        };
        self.invalid(path, value, detail);
        None
    }

    /// Checks that an address or network is written as `parsed` prints it, as newer APIs require.
    pub fn canonical(&mut self, path: &str, value: &str, parsed: impl ToString) -> bool {
        let canonical = parsed.to_string();
        if value != canonical {
            self.invalid(path, value, format!("must be in canonical form ({canonical:?})"));
        }
        value == canonical
    }

    /// Validates a domain name of at least two or three segments.
    pub fn domain(&mut self, path: &str, name: &str, segments: usize) -> bool {
        let reasons = names::subdomain(name).join(",");
        let count = if segments == 2 { "two" } else { "three" };
        if name.is_empty() {
            self.required(path, "");
        } else if !reasons.is_empty() {
            self.invalid(path, name, reasons);
        } else if name.split('.').count() < segments {
            self.invalid(
                path,
                name,
                format!("should be a domain with at least {count} segments separated by dots"),
            );
        } else {
            return true;
        }
        false
    }

    /// Parses a network such as `10.0.0.0/8`; adds an error if it is invalid or ambiguous.
    pub fn cidr(&mut self, path: &str, value: &str) -> Option<ipnet::IpNet> {
        let (address, length) = value.split_once('/').unwrap_or_default();
        let is_padded = has_leading_zeros(address) || length.len() > 1 && length.starts_with('0');
        let detail = match value.parse::<ipnet::IpNet>() {
            _ if is_padded => "must not have leading 0s in IP or prefix length",
            Err(_) => "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)",
            Ok(network) if network.addr() != network.addr().to_canonical() => {
                "must not have an IPv4-mapped IPv6 address"
            }
            Ok(network) if network != network.trunc() => "must not have bits set beyond the prefix length",
            Ok(network) => return Some(network),
        };
        self.invalid(path, value, detail);
        None
    }

    /// Validates a count or percentage (`IntOrString`): not negative, and at most 100 %.
    pub fn count_or_percent(&mut self, value: &Value, path: &str) {
        match value {
            Value::Null => {}
            Value::String(text) => match percent(text) {
                None => {
                    let detail = "a valid percent string must be a numeric string followed by an ending '%' (e.g. '1%',  or '93%', regex used for validation is '[0-9]+%')";
                    self.invalid(path, text.as_str(), detail);
                }
                Some(percent) if percent > 100 => {
                    self.invalid(path, text.as_str(), "must not be greater than 100%");
                }
                Some(_) => {}
            },
            number => {
                let number = number.as_i64().unwrap_or_default();
                if number < 0 {
                    self.invalid(path, number, NEGATIVE);
                }
            }
        }
    }

    /// Validates a `metav1.LabelSelector`.
    pub fn label_selector(&mut self, selector: &Value, path: &str) {
        self.labels(get(selector, "matchLabels"), &format!("{path}.matchLabels"));
        for (i, expression) in items(selector, "matchExpressions").iter().enumerate() {
            let path = format!("{path}.matchExpressions[{i}]");
            self.selector_expression(expression, &path);
        }
    }

    fn selector_expression(&mut self, expression: &Value, path: &str) {
        let values = items(expression, "values");
        match text(expression, "operator") {
            "In" | "NotIn" if values.is_empty() => {
                let detail = "must be specified when `operator` is 'In' or 'NotIn'";
                self.required(format!("{path}.values"), detail);
            }
            "Exists" | "DoesNotExist" if !values.is_empty() => {
                let detail = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'";
                self.forbidden(format!("{path}.values"), detail);
            }
            "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
            other => {
                self.invalid(format!("{path}.operator"), other, "not a valid selector operator");
            }
        }
        let key = text(expression, "key");
        self.reasons(&format!("{path}.key"), key, names::qualified(key));
        for (i, value) in texts(expression, "values").enumerate() {
            let path = format!("{path}.values[{i}]");
            self.reasons(&path, value, names::label_value(value));
        }
    }
}

/// Returns whether the text is an IPv4 address with leading zeros, which some programs read as octal.
fn has_leading_zeros(text: &str) -> bool {
    let parts: Vec<&str> = text.split('.').collect();
    parts.len() == 4
        && parts.iter().all(|part| part.parse::<u8>().is_ok())
        && parts.iter().any(|part| part.len() > 1 && part.starts_with('0'))
}

/// Returns the number of a percentage, or `None` if the text is not one.
pub fn percent(text: &str) -> Option<i64> {
    let digits = text.strip_suffix('%')?;
    let all_digits = !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit());
    all_digits.then(|| digits.parse().ok())?
}

/// Returns whether an `IntOrString` is 0 or 0 %. Text that is no number counts as 0.
pub fn is_zero(value: &Value) -> bool {
    match value {
        Value::String(text) => percent(text).or_else(|| text.parse().ok()).unwrap_or_default() == 0,
        number => number.as_i64() == Some(0),
    }
}

/// Returns whether a label selector has errors.
pub fn is_invalid_selector(selector: &Value) -> bool {
    let mut errors = Errors::default();
    errors.label_selector(selector, "");
    !errors.0.is_empty()
}
