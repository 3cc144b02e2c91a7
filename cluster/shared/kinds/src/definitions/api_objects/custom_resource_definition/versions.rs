//! Validation of the versions of a CustomResourceDefinition.

use std::collections::HashSet;

use crate::definitions::checks::Errors;
use api::field::FieldError;
use api::formats::names;
use api::json::{Value, flag, get, has, items, same, text};
use api::schema;

const VERSIONS: &str = "spec.versions";
pub(super) const SCHEMA: &str = "schema.openAPIV3Schema";
const COLUMN_TYPES: [&str; 5] = ["boolean", "date", "integer", "number", "string"];
const COLUMN_FORMATS: [&str; 8] =
    ["byte", "date", "date-time", "double", "float", "int32", "int64", "password"];
/// Maximum selectable fields of a version.
const MOST_SELECTABLE: usize = 8;

/// Keywords that the root of a schema may have with the status subresource. Others could relate status and spec.
const ROOT_KEYWORDS: [&str; 22] = [
    "description",
    "type",
    "format",
    "title",
    "maximum",
    "exclusiveMaximum",
    "minimum",
    "exclusiveMinimum",
    "maxLength",
    "minLength",
    "pattern",
    "maxItems",
    "minItems",
    "uniqueItems",
    "multipleOf",
    "required",
    "items",
    "properties",
    "externalDocs",
    "example",
    "x-kubernetes-preserve-unknown-fields",
    "x-kubernetes-validations",
];

/// Validates `spec.versions`. Schemas that the old definition has are not validated again.
pub(super) fn validate(object: &Value, old: Option<&Value>, errors: &mut Errors) {
    let versions = items(object, VERSIONS);
    let mut seen = HashSet::new();
    for (i, version) in versions.iter().enumerate() {
        let at = format!("{VERSIONS}[{i}]");
        let name = text(version, "name");
        let reasons = names::label_1035(name).join(",");
        if !reasons.is_empty() {
            errors.invalid(format!("{at}.name"), name, &reasons);
            if i == 0 && !name.is_empty() {
                errors.invalid("spec.version", name, reasons);
            }
        }
        if !seen.insert(name) {
            errors.invalid(VERSIONS, name, "must contain unique version names");
        }
        validate_deprecation(version, &at, errors);
        if !has(version, SCHEMA) {
            errors.required(format!("{at}.{SCHEMA}"), "");
        }
    }
    if versions.iter().filter(|v| flag(v, "storage")).count() != 1 {
        errors.invalid(VERSIONS, versions, "must have exactly one version marked as storage version");
    }
    let schemas = parts(versions, "schema", "validation");
    validate_schemas(versions, &schemas, old.map_or(&[], |old| items(old, VERSIONS)), errors);
    for (version, at) in parts(versions, "subresources", "subresources") {
        validate_scale(get(version, "subresources.scale"), &at, errors);
    }
    for (version, at) in parts(versions, "additionalPrinterColumns", "additionalPrinterColumns") {
        for (i, column) in items(version, "additionalPrinterColumns").iter().enumerate() {
            validate_column(column, &format!("{at}[{i}]"), errors);
        }
    }
    let places = parts(versions, "selectableFields", "selectableFields");
    for (version, at) in places.iter().filter(|(version, _)| !items(version, "selectableFields").is_empty()) {
        if places.len() == schemas.len() {
            validate_selectable(version, at, errors);
        } else {
            // Kubernetes does not find the schema in this case.
            errors.invalid(at, "", "must be equal in all versions if and only if their schemas are equal");
        }
    }
}

/// Returns the versions with the path of a field in errors. If it is equal in all versions, Kubernetes reports it
/// once, as `spec.SHARED_NAME`; then only the first version is returned.
fn parts<'v>(versions: &'v [Value], field: &str, shared_name: &str) -> Vec<(&'v Value, String)> {
    match versions {
        [first, others @ ..] if others.iter().all(|other| same(&other[field], &first[field])) => {
            vec![(first, format!("spec.{shared_name}"))]
        }
        _ => versions
            .iter()
            .enumerate()
            .map(|(i, version)| (version, format!("{VERSIONS}[{i}].{field}")))
            .collect(),
    }
}

fn validate_schemas(versions: &[Value], places: &[(&Value, String)], old: &[Value], errors: &mut Errors) {
    let known: HashSet<&Value> = old.iter().map(|version| get(version, SCHEMA)).collect();
    let has_status = |version: &Value| has(version, "subresources.status");
    for (version, at) in places {
        let given = get(version, SCHEMA);
        let at = format!("{at}.openAPIV3Schema");
        let Some(root) = given.as_object() else { continue };
        let with_status =
            if places.len() == 1 { versions.iter().any(has_status) } else { has_status(version) };
        if let Some(other) =
            root.keys().find(|keyword| with_status && !ROOT_KEYWORDS.contains(&keyword.as_str()))
        {
            let allowed = ROOT_KEYWORDS.join(" ");
            let detail = format!(
                "only [{allowed}] fields are allowed at the root of the schema if the status subresource is enabled"
            );
            errors.invalid(&at, other.as_str(), detail);
        }
        if !known.contains(given) {
            match super::nested::fit(&mut given.clone()) {
                Ok(()) => errors.extend(schema::check_definition(given, &at)),
                Err(wrong_type) => errors.invalid(at, Value::Null, wrong_type),
            }
        }
    }
}

fn validate_selectable(version: &Value, path: &str, errors: &mut Errors) {
    let mut seen = HashSet::new();
    for (i, field) in items(version, "selectableFields").iter().enumerate() {
        let at = format!("{path}[{i}].jsonPath");
        let json_path = text(field, "jsonPath");
        if json_path.is_empty() {
            errors.required(at, "");
        } else if let Err(detail) = schema::check_selectable(get(version, SCHEMA), json_path) {
            errors.invalid(at, json_path, detail);
        } else if !seen.insert(json_path) {
            errors.duplicate(at, json_path);
        }
    }
    if seen.len() > MOST_SELECTABLE {
        errors.push(FieldError::too_many(path, seen.len(), MOST_SELECTABLE));
    }
}

fn validate_deprecation(version: &Value, path: &str, errors: &mut Errors) {
    let Value::String(warning) = get(version, "deprecationWarning") else { return };
    let at = format!("{path}.deprecationWarning");
    let mut refuse = |detail: String| errors.invalid(at.as_str(), warning.as_str(), detail);
    if !flag(version, "deprecated") {
        return refuse("can only be set for deprecated versions".into());
    }
    if warning.len() > 256 {
        refuse("must be <= 256 characters long".into());
    }
    if warning.is_empty() {
        refuse("must not be an empty string".into());
    }
    if let Some((at, _)) =
        warning.char_indices().find(|(_, c)| c.is_control() || c.is_whitespace() && *c != ' ')
    {
        refuse(format!(
            "must only contain printable UTF-8 characters; non-printable character found at index {at}"
        ));
    }
}

fn validate_scale(scale: &Value, path: &str, errors: &mut Errors) {
    if scale.is_null() {
        return;
    }
    let fields = [
        ("specReplicasPath", &[".spec."][..], ".spec", true),
        ("statusReplicasPath", &[".status."], ".status", true),
        ("labelSelectorPath", &[".spec.", ".status."], "either .spec or .status", false),
    ];
    for (field, prefixes, below, required) in fields {
        let value = text(scale, field);
        let at = format!("{path}.scale.{field}");
        if value.is_empty() {
            if required {
                errors.required(at, "");
            }
        } else if !value.starts_with('.') {
            errors.invalid(at, value, "must be a simple json path starting with .");
        } else if !prefixes.iter().any(|prefix| value.starts_with(prefix)) {
            errors.invalid(at, value, format!("should be a json path under {below}"));
        }
    }
}

fn validate_column(column: &Value, path: &str, errors: &mut Errors) {
    errors.present(column, path, "name");
    let one_of = |words: &[&str]| format!("must be one of {}", words.join(","));
    match text(column, "type") {
        "" => errors.required(format!("{path}.type"), one_of(&COLUMN_TYPES)),
        kind if !COLUMN_TYPES.contains(&kind) => {
            errors.invalid(format!("{path}.type"), kind, one_of(&COLUMN_TYPES));
        }
        _ => {}
    }
    let format = text(column, "format");
    if !format.is_empty() && !COLUMN_FORMATS.contains(&format) {
        errors.invalid(format!("{path}.format"), format, one_of(&COLUMN_FORMATS));
    }
    let json_path = text(column, "jsonPath");
    let at = format!("{path}.JSONPath");
    if json_path.is_empty() {
        errors.required(at, "");
    } else if !json_path.starts_with('.') {
        errors.invalid(at, json_path, "must be a simple json path starting with .");
    }
}
