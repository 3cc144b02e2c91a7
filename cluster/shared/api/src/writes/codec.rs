//! Decoding of request bodies to objects, and encoding of objects for the store.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;

use crate::field::FieldError;
use crate::json::{Map, Value, go_text, text, write_string};
use crate::resource::Resource;
use crate::schema::{self, Scope};
use crate::status::Status;
use crate::{json, meta};

/// Supported media types of request bodies (protobuf is converted to JSON before).
pub const BODY_TYPES: [&str; 3] = ["application/json", "application/yaml", crate::protobuf::PROTOBUF];

/// The `fieldValidation` query parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum FieldValidation {
    Ignore,
    #[default]
    Warn,
    Strict,
}

/// Patch type, by the request's content type (server-side apply is separate).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatchKind {
    /// RFC 6902, `application/json-patch+json`.
    Json,
    /// RFC 7396, `application/merge-patch+json`.
    Merge,
    /// `application/strategic-merge-patch+json`.
    Strategic,
}

/// A decoded body.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Decoded {
    pub object: Value,
    /// Messages for `Warning` headers (unknown and duplicate fields).
    pub warnings: Vec<String>,
}

/// An object encoded for the store.
#[derive(Clone, Debug, PartialEq)]
pub struct Encoded {
    pub bytes: Bytes,
    /// Offset in `bytes` between the quotes of `"resourceVersion":""`.
    pub splice_at: u32,
    pub labels: Vec<(String, String)>,
    pub fields: Vec<(String, String)>,
}

/// Maximum length of a field manager's name, in bytes.
const LONGEST_MANAGER: usize = 128;

impl FieldValidation {
    /// Parses the query parameters `fieldValidation` (default `Warn`) and `fieldManager` of a write. `options` is the
    /// kind of its options (`CreateOptions`), for the error message.
    pub fn parse(text: &str, manager: &str, options: &str) -> Result<Self, Status> {
        let mut errors = Vec::new();
        if manager.len() > LONGEST_MANAGER {
            errors.push(FieldError::too_long("fieldManager", LONGEST_MANAGER));
        }
        for (at, c) in manager.char_indices().filter(|(_, c)| c.is_control()) {
            let detail = format!("invalid character U+{:04X} (at position {at})", u32::from(c));
            errors.push(FieldError::invalid("fieldManager", manager, detail));
        }
        let parsed = match text {
            "Ignore" => Self::Ignore,
            "" | "Warn" => Self::Warn,
            "Strict" => Self::Strict,
            other => {
                let known = ["", "Ignore", "Strict", "Warn"];
                errors.push(FieldError::not_supported("fieldValidation", other, known));
                Self::Warn
            }
        };
        match errors.is_empty() {
            true => Ok(parsed),
            false => Err(Status::invalid("meta.k8s.io", options, "", errors)),
        }
    }
}

/// Parses a JSON or YAML body, and finds duplicate fields. Other media types are rejected; an empty content type
/// means JSON.
fn parse(body: &[u8], content_type: &str) -> Result<schema::Parsed, Status> {
    let media_type = content_type.split(';').next().unwrap_or_default().trim();
    let malformed = |e: &dyn std::fmt::Display| Status::bad_request(e.to_string());
    match media_type {
        "" | "application/json" | "*/*" => {
            schema::parse_json(body).map_err(|e| malformed(&format!("json parse error: {e}")))
        }
        "application/yaml" | "application/apply-patch+yaml" | "text/yaml" => {
            if let Some(value) = json_as_yaml(body) {
                return Ok(schema::Parsed { value, duplicates: Vec::new() });
            }
            let text = std::str::from_utf8(body).map_err(|e| malformed(&e))?;
            schema::parse_yaml(text).map_err(|e| malformed(&format!("error decoding YAML: {e}")))
        }
        "application/merge-patch+json"
        | "application/strategic-merge-patch+json"
        | "application/json-patch+json" => {
            schema::parse_json(body).map_err(|e| malformed(&format!("error decoding patch: {e}")))
        }
        _ => Err(Status::unsupported_media_type(&BODY_TYPES)),
    }
}

/// Parses JSON that was sent as YAML, as most clients apply it, with the faster parser. Returns `None` wherever the result for
/// YAML could differ: near its limits of values and nesting, and for numbers such as `1.0`.
fn json_as_yaml(body: &[u8]) -> Option<Value> {
    const MAX_BYTES: usize = 256 << 10;
    const MAX_DEPTH: usize = 48;
    let value = (body.len() <= MAX_BYTES).then(|| json::parse_without_duplicates(body))??;
    Some(value).filter(|value| value.depth() <= MAX_DEPTH && !has_float(value))
}

fn has_float(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().any(has_float),
        Value::Object(members) => members.values().any(has_float),
        other => other.is_f64(),
    }
}

/// Parses a JSON or YAML body. Other media types are rejected.
pub fn parse_body(body: &[u8], content_type: &str) -> Result<Value, Status> {
    parse(body, content_type).map(|parsed| parsed.value)
}

/// Parses the body of a subresource with a kind of its own (Binding, Eviction, Scale, TokenRequest) and drops unknown
/// fields.
pub fn decode_as(body: &[u8], content_type: &str, kind: OwnKind<'_>) -> Result<Value, Status> {
    let mut object = parse_body(body, content_type)?;
    schema::prune(&*check_as(&object, kind)?, &mut object);
    Ok(object)
}

/// Returns the schema of `kind`, or 400 if the object is of another kind. Another version of the kind is accepted.
pub fn check_as(object: &Value, kind: OwnKind<'_>) -> Result<Arc<schema::Schema>, Status> {
    let OwnKind { group, version, kind } = kind;
    let refuse = |why: String| {
        Status::bad_request(format!("{kind} in version {version:?} cannot be handled as a {kind}: {why}"))
    };
    let schema = schema::builtin(group, version, kind).ok_or_else(|| refuse("unknown kind".to_owned()))?;
    schema::check_types(&schema, object).map_err(refuse)?;
    match text(object, "kind") {
        given if given.is_empty() || given == kind => Ok(schema),
        given => {
            Err(refuse(format!("the kind in the data ({given}) does not match the expected kind ({kind})")))
        }
    }
}

/// A kind that is only accepted by subresources.
#[derive(Clone, Copy, Debug)]
pub struct OwnKind<'k> {
    pub group: &'k str,
    pub version: &'k str,
    pub kind: &'k str,
}

/// Decodes a body of `resource`: checks apiVersion and kind (absent ones are filled in), prunes unknown fields and
/// reports them according to `field_validation`.
pub fn decode(
    body: &[u8],
    content_type: &str,
    resource: &Resource,
    field_validation: FieldValidation,
) -> Result<Decoded, Status> {
    let parsed = parse(body, content_type).map_err(|status| match status.code {
        400 => Status::bad_request(format!(
            "the object provided is unrecognized (must be of type {}): couldn't get version/kind; {} ({})",
            resource.kind,
            status.message,
            summary(body)
        )),
        _ => status,
    })?;
    let kind = &resource.kind;
    let version = &resource.version;
    let refuse = |why: String| {
        Status::bad_request(format!("{kind} in version {version:?} cannot be handled as a {kind}: {why}"))
    };
    let schema::Parsed { value: mut object, duplicates } = parsed;
    check_kind(&mut object, resource)?;
    let unknown = fit(&mut object, resource).map_err(refuse)?;
    if unknown.is_empty() && duplicates.is_empty() {
        return Ok(Decoded { object, warnings: Vec::new() });
    }
    let problems = Problems::new(resource, body, unknown, &duplicates);
    match field_validation {
        FieldValidation::Ignore => Ok(Decoded { object, warnings: Vec::new() }),
        FieldValidation::Warn => Ok(Decoded { object, warnings: problems.warnings() }),
        FieldValidation::Strict => Err(refuse(problems.strict_error())),
    }
}

/// Like [`decode`], for a patched object. `duplicates` are the messages about duplicate fields in the patch.
/// `patch_again` returns the object once more, for an error message.
pub fn decode_patched(
    mut object: Value,
    resource: &Resource,
    patch: (PatchKind, &[u8]),
    patch_again: impl Fn() -> Value,
    duplicates: Vec<String>,
    field_validation: FieldValidation,
) -> Result<Decoded, Status> {
    let refuse = |why: String| {
        // For a strategic merge patch the error quotes the patch itself, printed like a Go map.
        let (shown, why) = match (patch.0, serde_json::from_slice(patch.1)) {
            (PatchKind::Strategic, Ok(patch)) => (go_text(&patch), not_restored(&why).unwrap_or(why)),
            _ => (patch_again().to_string(), why),
        };
        Status::invalid("", "", "", vec![FieldError::invalid("patch", shown, why)])
    };
    check_kind(&mut object, resource)?;
    let unknown = fit(&mut object, resource).map_err(&refuse)?;
    let mut lines = duplicates;
    lines.extend(unknown.iter().map(|path| format!("unknown field {path:?}")));
    let problems = Problems { block: Vec::new(), lines };
    match field_validation {
        FieldValidation::Strict if !problems.lines.is_empty() => Err(refuse(problems.strict_error())),
        FieldValidation::Ignore => Ok(Decoded { object, warnings: Vec::new() }),
        _ => Ok(Decoded { object, warnings: problems.warnings() }),
    }
}

/// Returns a type error for a map or list with the words that Kubernetes has for it in a strategic merge patch.
fn not_restored(type_error: &str) -> Option<String> {
    let (found, rest) = type_error.strip_prefix("json: cannot unmarshal ")?.split_once(" into ")?;
    let mut shapes = [(" of type map[", "map"), (" of type []", "slice")].into_iter();
    let (_, shape) = shapes.find(|(mark, _)| rest.contains(mark))?;
    Some(format!("cannot restore {shape} from {found} ({type_error})"))
}

/// Decodes the object of a server-side apply. The merge validates its fields; only duplicate fields are reported
/// here.
pub fn decode_applied(
    body: &[u8],
    resource: &Resource,
    field_validation: FieldValidation,
) -> Result<Decoded, Status> {
    let parsed = parse(body, "application/yaml")?;
    let schema::Parsed { value: mut object, duplicates } = parsed;
    check_kind(&mut object, resource)?;
    let problems = Problems { block: repeated_lines(&duplicates), lines: Vec::new() };
    match field_validation {
        FieldValidation::Strict if !problems.block.is_empty() => Err(Status::bad_request(format!(
            "error strict decoding YAML: error converting YAML to JSON: {}",
            problems.block_error()
        ))),
        FieldValidation::Ignore => Ok(Decoded { object, warnings: Vec::new() }),
        _ => Ok(Decoded { object, warnings: problems.warnings() }),
    }
}

/// Errors found by field validation.
struct Problems {
    /// Errors of the YAML parser, one per line.
    block: Vec<String>,
    lines: Vec<String>,
}

impl Problems {
    fn new(r: &Resource, body: &[u8], unknown: Vec<String>, duplicates: &[schema::Duplicate]) -> Self {
        let is_yaml = duplicates.first().is_some_and(|d| d.line.is_some());
        if is_yaml {
            let lines = unknown.iter().map(|path| format!("unknown field {path:?}")).collect();
            return Self { block: repeated_lines(duplicates), lines };
        }
        let repeated = duplicates.iter().map(|d| (true, d.path.clone()));
        let mut found: Vec<(bool, String)> = repeated.collect();
        found.extend(unknown.into_iter().map(|path| (false, path)));
        if r.custom.is_none() && found.len() > 1 {
            // Kubernetes' typed decoder reports unknown and duplicate fields together, in the order of the document.
            let order = schema::fields_in_order(body);
            let mut places: HashMap<&str, Vec<usize>> = HashMap::new();
            for (i, path) in order.iter().enumerate() {
                places.entry(path).or_default().push(i);
            }
            let place =
                |(twice, path): &(bool, String)| places.get(path.as_str())?.get(usize::from(*twice)).copied();
            found.sort_by_cached_key(|problem| place(problem).unwrap_or(usize::MAX));
        }
        let words = |(twice, path): (bool, String)| match twice {
            true => format!("duplicate field {path:?}"),
            false => format!("unknown field {path:?}"),
        };
        Self { block: Vec::new(), lines: found.into_iter().map(words).collect() }
    }

    fn block_error(&self) -> String {
        format!("yaml: unmarshal errors:\n  {}", self.block.join("\n  "))
    }

    fn strict_error(&self) -> String {
        let mut all = Vec::new();
        if !self.block.is_empty() {
            all.push(self.block_error());
        }
        all.extend(self.lines.iter().cloned());
        format!("strict decoding error: {}", all.join(", "))
    }

    fn warnings(self) -> Vec<String> {
        self.block.into_iter().chain(self.lines).collect()
    }
}

/// `line 9: key "foo" already set in map`
fn repeated_lines(duplicates: &[schema::Duplicate]) -> Vec<String> {
    let lines = duplicates.iter().map(|d| match d.line {
        Some(line) => format!("line {line}: key {:?} already set in map", d.name),
        None => format!("duplicate field {:?}", d.path),
    });
    lines.collect()
}

/// Returns messages about duplicate fields in a patch. Those about a JSON patch mention its list of operations.
pub fn duplicates_of_patch(kind: PatchKind, patch: &[u8]) -> Result<Vec<String>, Status> {
    let parsed = parse(patch, "application/merge-patch+json")?;
    let mut words = Vec::new();
    for duplicate in &parsed.duplicates {
        words.push(match kind {
            PatchKind::Json => format!("json patch duplicate field {:?}", duplicate.path),
            _ => format!("duplicate field {:?}", duplicate.path),
        });
    }
    if kind == PatchKind::Json {
        super::patch::check_types(patch).map_err(|error| Status::bad_request(error.to_string()))?;
        for (i, operation) in parsed.value.as_array().into_iter().flatten().enumerate() {
            let names = operation.as_object().into_iter().flat_map(|o| o.keys());
            let unknown = names.filter(|n| !matches!(n.as_str(), "op" | "path" | "from" | "value"));
            words.extend(unknown.map(|name| {
                let path = format!("[{i}].{name}");
                format!("json patch unknown field {path:?}")
            }));
        }
    }
    Ok(words)
}

/// Converts the object to what Kubernetes' decoder for the kind returns. Unknown fields are dropped and returned.
pub(crate) fn fit(object: &mut Value, r: &Resource) -> Result<Vec<String>, String> {
    let schema = r.schema();
    let mut unknown = Vec::new();
    // Stored text is that of another version there.
    let scope = if r.converts() { Scope::All } else { Scope::Changed };
    match r.custom {
        None => schema::check_types_in(scope, &schema, object)?,
        Some(_) => unknown = fit_metadata(object)?,
    }
    unknown.extend(schema::prune_in(scope, &schema, object));
    Ok(unknown)
}

fn check_kind(object: &mut Value, r: &Resource) -> Result<(), Status> {
    let expected = r.api_version();
    let Some(map) = object.as_object_mut() else {
        return Err(Status::bad_request(format!(
            "the object provided is unrecognized (must be of type {}): couldn't get version/kind; json parse error: json: cannot unmarshal into an object",
            r.kind
        )));
    };
    for (field, value) in [("apiVersion", expected.as_str()), ("kind", r.kind.as_str())] {
        let absent = map.get(field).is_none_or(|v| v.is_null() || v == "");
        if absent {
            map.insert(field.to_owned(), value.into());
        }
    }
    let given = text(object, "apiVersion");
    let kind = text(object, "kind");
    if given != expected {
        return Err(Status::bad_request(format!(
            "the API version in the data ({given}) does not match the expected API version ({expected})"
        )));
    }
    if kind != r.kind {
        let version = &r.version;
        return Err(Status::bad_request(format!(
            "{kind} in version {version:?} cannot be handled as a {}: the kind in the data ({kind}) does not match the expected kind ({})",
            r.kind, r.kind
        )));
    }
    Ok(())
}

/// Applies the types and fields of ObjectMeta to a custom resource's metadata, whatever its schema contains. Returns
/// the dropped unknown fields.
fn fit_metadata(object: &mut Value) -> Result<Vec<String>, String> {
    let (Some(map), Some(schema)) = (object.as_object_mut(), schema::builtin("", "v1", "ConfigMap")) else {
        return Ok(Vec::new());
    };
    let Some(metadata) = map.remove("metadata") else {
        return Ok(Vec::new());
    };
    let mut alone = Value::Object(Map::from_iter([("metadata".to_owned(), metadata)]));
    schema::check_types_in(Scope::Changed, &schema, &alone)?;
    let unknown = schema::prune_in(Scope::Changed, &schema, &mut alone);
    if let Some(metadata) = alone.get_mut("metadata") {
        map.insert("metadata".to_owned(), metadata.take());
    }
    Ok(unknown)
}

fn summary(body: &[u8]) -> String {
    const SHOWN: usize = 30;
    let text = String::from_utf8_lossy(&body[..body.len().min(SHOWN)]).into_owned();
    match body.len() > SHOWN {
        true => format!("{text:?} ..."),
        false => format!("{text:?}"),
    }
}

/// Encodes an object with an empty resourceVersion, which the store fills in.
pub fn encode(resource: &Resource, object: &Value) -> Encoded {
    let empty = Map::new();
    let map = object.as_object().unwrap_or(&empty);
    let storage = &resource.storage;
    let api_version = crate::resource::api_version(&storage.group, &storage.version);
    let mut out = Vec::with_capacity(2048);
    out.extend(b"{\"kind\":");
    write_string(&mut out, &storage.kind);
    out.extend(b",\"apiVersion\":");
    write_string(&mut out, &api_version);
    out.extend(b",\"metadata\":{\"resourceVersion\":\"");
    let splice_at = u32::try_from(out.len()).unwrap_or(u32::MAX);
    out.push(b'"');
    let metadata = map.get("metadata").and_then(Value::as_object);
    for (key, value) in metadata.into_iter().flatten() {
        if key != "resourceVersion" {
            push_member(&mut out, key, value);
        }
    }
    out.push(b'}');
    for (key, value) in map {
        if !matches!(key.as_str(), "kind" | "apiVersion" | "metadata") {
            push_member(&mut out, key, value);
        }
    }
    out.push(b'}');
    Encoded {
        bytes: out.into(),
        splice_at,
        labels: meta::labels(object),
        fields: resource.stored_fields(object),
    }
}

fn push_member(out: &mut Vec<u8>, key: &str, value: &Value) {
    out.push(b',');
    write_string(out, key);
    out.push(b':');
    json::write(out, value);
}
