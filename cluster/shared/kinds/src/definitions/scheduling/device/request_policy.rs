//! Validation of the policy for requests of a shared device's capacity.

use std::collections::HashSet;

use super::claim::bounded;
use crate::definitions::checks::Errors;
use api::formats::quantity::Quantity;
use api::json::{Value, get, has, items};

const MAX_VALUES: usize = 10;

fn quantity(of: &Value, field: &str) -> Option<Quantity> {
    Quantity::from_json(get(of, field)).ok()
}

/// Validates the `requestPolicy` of a capacity; `path` is that of the policy.
pub fn validate(capacity: &Value, path: &str, errors: &mut Errors) {
    let policy = get(capacity, "requestPolicy");
    let field = match (!items(policy, "validValues").is_empty(), has(policy, "validRange")) {
        (false, false) => return,
        (true, true) => {
            let detail = "exactly one policy can be specified, cannot specify \"validValues\" and \"validRange\" at the same time";
            return errors.forbidden(path, detail);
        }
        (true, false) => "validValues",
        (false, true) => "validRange",
    };
    let Some(default) = quantity(policy, "default") else {
        return errors.required(format!("{path}.default"), format!("required when {field} is defined"));
    };
    let total = quantity(capacity, "value").unwrap_or_else(|| Quantity::from_milli(0));
    match field {
        "validValues" => values(policy, &default, &total, path, errors),
        _ => range(get(policy, field), &default, &total, &format!("{path}.{field}"), errors),
    }
}

fn values(policy: &Value, default: &Quantity, total: &Quantity, path: &str, errors: &mut Errors) {
    let list = bounded(policy, path, "validValues", MAX_VALUES, errors);
    let values: Vec<Quantity> = list.iter().filter_map(|value| Quantity::from_json(value).ok()).collect();
    let mut seen = HashSet::new();
    for (i, value) in values.iter().enumerate() {
        let at = format!("{path}.validValues[{i}]");
        if i > 0 && values[i - 1] > *value {
            errors.invalid(&at, value.to_string(), "values must be sorted in ascending order");
        }
        if value > total {
            errors.invalid(&at, value.to_string(), format!("option is larger than capacity value: {total}"));
        }
        if !seen.insert(value.value()) {
            errors.duplicate(at, value.value().to_string());
        }
    }
    if !values.contains(default) {
        let detail = "default value is not valid according to the requestPolicy";
        errors.invalid(format!("{path}.validValues"), default.to_string(), detail);
    }
}

fn range(range: &Value, default: &Quantity, total: &Quantity, path: &str, errors: &mut Errors) {
    let [min, max, step] = ["min", "max", "step"].map(|field| quantity(range, field));
    let Some(min) = min else {
        return errors.required(format!("{path}.min"), "required when validRange is defined");
    };
    let mut refuse_if = |is_wrong: bool, field: &str, value: &Quantity, detail: String| {
        if is_wrong {
            errors.invalid(format!("{path}.{field}"), value.to_string(), detail);
        }
    };
    refuse_if(min > *total, "min", &min, format!("min is larger than capacity value: {total}"));
    refuse_if(*default < min, "min", default, format!("default is less than min: {min}"));
    if let Some(max) = &max {
        refuse_if(min > *max, "max", &min, format!("min is larger than max: {max}"));
        refuse_if(max > total, "max", max, format!("max is larger than capacity value: {total}"));
        refuse_if(default > max, "max", default, format!("default is more than max: {max}"));
    }
    let Some(step) = step else { return };
    let first = min.plus(&step);
    refuse_if(
        first > *total,
        "step",
        &step,
        format!("one step {first} is larger than capacity value: {total}"),
    );
    for value in std::iter::once(default).chain(&max) {
        let is_multiple = value.minus(&min).value().checked_rem(step.value()) == Some(0);
        refuse_if(
            !is_multiple,
            "step",
            value,
            format!("value is not a multiple of a given step ({step}) from ({min})"),
        );
    }
}
