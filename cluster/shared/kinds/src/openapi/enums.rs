//! Values of fields that have a fixed set of them, as `kubectl explain` lists them.

use std::collections::HashMap;
use std::sync::LazyLock;

use super::enum_table::ENUMS;
use api::json::Value;

/// Fields and their values, by definition.
static FIELDS: LazyLock<HashMap<&'static str, Vec<(&'static str, &'static str)>>> = LazyLock::new(|| {
    let mut fields: HashMap<_, Vec<_>> = HashMap::new();
    for line in ENUMS.lines() {
        let Some((path, values)) = line.split_once(' ') else { continue };
        let Some((definition, field)) = path.rsplit_once('.') else { continue };
        fields.entry(definition).or_default().push((field, values));
    }
    fields
});

/// Adds the values to the fields of a definition; for lists and maps to their items.
pub(super) fn add(definition: &str, schema: &mut Value) {
    let Some(fields) = definition.strip_prefix("io.k8s.").and_then(|name| FIELDS.get(name)) else { return };
    let Some(properties) = schema.get_mut("properties") else { return };
    for (field, values) in fields {
        let Some(property) = properties.get_mut(*field) else { continue };
        let inner = ["items", "additionalProperties"].into_iter().find(|inner| property.get(inner).is_some());
        let of = match inner {
            Some(inner) => &mut property[inner],
            None => property,
        };
        of["enum"] = values.split('|').collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::schema::builtin::generator;
    use api::schema::builtin::kinds::KINDS;

    #[test]
    fn the_table_names_existing_fields() {
        let mut generator = generator();
        for kind in KINDS {
            (kind.describe)(&mut generator);
        }
        let described = generator.take_definitions(false);
        let mut missing = Vec::new();
        for (definition, fields) in FIELDS.iter() {
            let properties =
                &described.get(&format!("io.k8s.{definition}")).unwrap_or_default()["properties"];
            missing.extend(
                fields
                    .iter()
                    .filter(|(field, _)| properties.get(field).is_none())
                    .map(|(field, _)| format!("{definition}.{field}")),
            );
        }
        assert_eq!(missing, [""; 0]);
    }
}
