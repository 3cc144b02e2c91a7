//! Quantities by resource name, such as a container's requests.

use std::collections::BTreeMap;

use crate::formats::quantity::Quantity;
use crate::json::Value;

/// Quantities by resource name.
pub type Amounts = BTreeMap<String, Quantity>;

/// Parses a map of quantities. Invalid ones are skipped.
pub fn amounts(map: &Value) -> Amounts {
    let parsed = |(name, value): (&String, &Value)| Some((name.clone(), Quantity::from_json(value).ok()?));
    map.as_object().into_iter().flatten().filter_map(parsed).collect()
}

/// Serializes quantities for an API object.
pub fn written(amounts: &Amounts) -> Value {
    amounts.iter().map(|(name, amount)| (name.clone(), Value::from(amount.to_string()))).collect()
}

/// Adds each amount of `more` to that of the same resource.
pub fn add(total: &mut Amounts, more: &Amounts) {
    for (name, amount) in more {
        let sum = total.get(name).map_or(*amount, |known| known.plus(amount));
        total.insert(name.clone(), sum);
    }
}

/// Raises each amount to that of `other` if it is higher.
pub(crate) fn raise(total: &mut Amounts, other: &Amounts) {
    for (name, amount) in other {
        if total.get(name).is_none_or(|known| known < amount) {
            total.insert(name.clone(), *amount);
        }
    }
}
