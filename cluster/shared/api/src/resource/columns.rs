//! Columns of server-side tables, and the cells of their rows.

use jiff::Timestamp;

use crate::json::{Value, get, int, text};
use crate::meta;
use crate::resource::jsonpath;

/// A column of a kind's table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    pub name: String,
    /// `string`, `integer`, `date`, ...
    pub kind: String,
    pub format: String,
    pub description: String,
    /// 0: always shown; 1: only with `-o wide`.
    pub priority: i32,
    /// Path of a custom resource's value; empty for columns that a strategy computes.
    pub json_path: String,
}

/// Returns the row of a kind without a printer: name and creation time; for a custom resource also the values at its
/// columns' JSON paths.
pub fn default_row(columns: &[Column], object: &Value, now: Timestamp) -> Vec<Value> {
    let cell = |column: &Column| match column.json_path.as_str() {
        "" if column.format == "name" => meta::name(object).into(),
        "" => get(object, "metadata.creationTimestamp").clone(),
        path => path_cell(object, path, &column.kind, now),
    };
    columns.iter().map(cell).collect()
}

/// Returns the table cell of a custom resource's column, converted to the column's type: the first value at the path;
/// without a value the cell is null.
fn path_cell(object: &Value, path: &str, kind: &str, now: Timestamp) -> Value {
    let found = jsonpath::find(object, path);
    let Some(first) = found.first() else { return Value::Null };
    match kind {
        "integer" => match first {
            Value::Number(n) => n.as_i64().map_or_else(|| n.as_f64().map(|f| f as i64).into(), Value::from),
            _ => Value::Null,
        },
        "number" => first.as_f64().map_or(Value::Null, Value::from),
        "boolean" => first.as_bool().map_or(Value::Null, Value::from),
        "date" => match first {
            Value::String(_) => since(first, now).into(),
            _ => Value::Null,
        },
        _ if first.is_null() => Value::Null,
        _ => jsonpath::plain(first).into(),
    }
}

/// Returns the cell with the object's name.
pub fn name_cell(object: &Value) -> Value {
    meta::name(object).into()
}

/// Returns the cell with the object's age.
pub fn age_cell(object: &Value, now: Timestamp) -> Value {
    age(object, now).into()
}

/// Returns a cell with the string at a path.
pub fn text_cell(object: &Value, path: &str) -> Value {
    text(object, path).into()
}

/// Returns a cell with the integer at a path; 0 if absent.
pub fn int_cell(object: &Value, path: &str) -> Value {
    int(object, path).unwrap_or_default().into()
}

/// Returns the cells with names and images of a pod template's containers.
pub fn template_cells(object: &Value, spec: &str) -> [Value; 2] {
    let (names, images) = containers(get(object, spec));
    [names.into(), images.into()]
}

/// Formats the age of an object.
pub fn age(object: &Value, now: Timestamp) -> String {
    since(get(object, "metadata.creationTimestamp"), now)
}

/// Formats the time since a timestamp; `<unknown>` if absent.
pub fn since(time: &Value, now: Timestamp) -> String {
    match time.as_str().and_then(meta::parse_time) {
        Some(at) => human_duration(now.as_second() - at.as_second()),
        None => "<unknown>".into(),
    }
}

/// Formats seconds like kubectl, with at most two units, the second only where it is significant: `119s`, `3m5s`,
/// `15m`, `5h10m`, `2d3h`, `30d`, `3y40d`.
pub fn human_duration(seconds: i64) -> String {
    const MINUTE: i64 = 60;
    const HOUR: i64 = 60 * MINUTE;
    const DAY: i64 = 24 * HOUR;
    const YEAR: i64 = 365 * DAY;
    let two = |big: i64, big_unit: &str, small: i64, small_unit: &str| match small {
        0 => format!("{big}{big_unit}"),
        small => format!("{big}{big_unit}{small}{small_unit}"),
    };
    // Tolerates 1 s of clock skew.
    match seconds {
        s if s < -1 => "<invalid>".into(),
        s if s < 0 => "0s".into(),
        s if s < 2 * MINUTE => format!("{s}s"),
        s if s < 10 * MINUTE => two(s / MINUTE, "m", s % MINUTE, "s"),
        s if s < 3 * HOUR => format!("{}m", s / MINUTE),
        s if s < 8 * HOUR => two(s / HOUR, "h", s % HOUR / MINUTE, "m"),
        s if s < 2 * DAY => format!("{}h", s / HOUR),
        s if s < 8 * DAY => two(s / DAY, "d", s % DAY / HOUR, "h"),
        s if s < 2 * YEAR => format!("{}d", s / DAY),
        s if s < 8 * YEAR => two(s / YEAR, "y", s % YEAR / DAY, "d"),
        s => format!("{}y", s / YEAR),
    }
}

/// Returns the text, or `<none>` if it is empty.
pub fn or_none(text: &str) -> String {
    if text.is_empty() { "<none>".into() } else { text.into() }
}

/// Returns names and images of a pod spec's containers, comma-separated.
pub fn containers(spec: &Value) -> (String, String) {
    let list = crate::json::items(spec, "containers");
    let join = |field| {
        let parts: Vec<&str> = list.iter().map(|c| text(c, field)).collect();
        parts.join(",")
    };
    (join("name"), join("image"))
}

#[cfg(test)]
mod tests {
    use crate::json::json;

    use super::*;

    #[test]
    fn human_durations() {
        let cases = [
            (-2, "<invalid>"),
            (-1, "0s"),
            (0, "0s"),
            (119, "119s"),
            (120, "2m"),
            (185, "3m5s"),
            (600, "10m"),
            (10799, "179m"),
            (10800, "3h"),
            (10860, "3h1m"),
            (28800, "8h"),
            (172799, "47h"),
            (172800, "2d"),
            (176400, "2d1h"),
            (691200, "8d"),
            (63071999, "729d"),
            (63072000, "2y"),
            (63158400, "2y1d"),
            (252288000, "8y"),
        ];
        for (seconds, text) in cases {
            assert_eq!(human_duration(seconds), text, "{seconds}");
        }
    }

    #[test]
    fn cells_of_custom_columns() {
        let object = json!({
            "metadata": {"annotations": {"a.b/c": "x"}, "creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"n": 3, "f": 1.5, "on": true, "list": ["a", "b"]},
            "status": {"conditions": [{"type": "Ready", "status": "True"}, {"type": "Other", "status": "False"}]},
        });
        let now = "2026-01-01T00:01:00Z".parse().unwrap();
        let cases = [
            (".spec.n", "integer", json!(3)),
            (".spec.n", "string", json!("3")),
            (".spec.f", "number", json!(1.5)),
            (".spec.on", "boolean", json!(true)),
            (".spec.list", "string", json!("[\"a\",\"b\"]")),
            (".spec.list[*]", "string", json!("a")),
            (".spec.list[-1:]", "string", json!("b")),
            (".spec.list[1:]", "string", json!("b")),
            (".spec.list[:1]", "string", json!("a")),
            (".spec.list[0:2:2]", "string", json!("a")),
            (".spec.list[5:]", "string", Value::Null),
            (".status.conditions[-1:].type", "string", json!("Other")),
            (".spec.list[1]", "string", json!("b")),
            (".spec.list[-1]", "string", json!("b")),
            (".status.conditions[?(@.type==\"Ready\")].status", "string", json!("True")),
            (".metadata.annotations.a\\.b/c", "string", json!("x")),
            (".metadata.annotations['a.b/c']", "string", json!("x")),
            (".metadata.creationTimestamp", "date", json!("60s")),
            (".spec.absent", "string", Value::Null),
        ];
        for (path, kind, expected) in cases {
            assert_eq!(path_cell(&object, path, kind, now), expected, "{path}");
        }
    }
}
