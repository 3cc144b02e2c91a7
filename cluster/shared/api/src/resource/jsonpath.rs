//! The JSONPath subset of printer columns: `.a.b`, `['k']`, `[0]`, `[-1:]`, `[*]`, `[?(@.x=="y")]`.

use crate::json::Value;

/// One step of a path.
#[derive(Clone, Debug, PartialEq)]
enum Step {
    Member(String),
    Index(i64),
    /// Items from a start to an end, each `step`-th one. Negative positions count from the end.
    Slice {
        start: i64,
        end: Option<i64>,
        step: usize,
    },
    All,
    /// Items whose member at the path equals the text (`true`) or differs from it (`false`).
    Filter(Vec<String>, bool, String),
}

/// Formats a value as text, strings without quotes.
pub(crate) fn plain(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Returns all values at a path.
pub fn find<'a>(object: &'a Value, path: &str) -> Vec<&'a Value> {
    let mut at = vec![object];
    for step in parse(path) {
        at = at.into_iter().flat_map(|value| take(value, &step)).collect();
    }
    at
}

fn take<'a>(value: &'a Value, step: &Step) -> Vec<&'a Value> {
    match (step, value) {
        (Step::Member(name), Value::Object(map)) => map.get(name).into_iter().collect(),
        (Step::Index(i), Value::Array(list)) => {
            position(*i, list.len()).and_then(|i| list.get(i)).into_iter().collect()
        }
        (Step::Slice { start, end, step }, Value::Array(list)) => {
            let end = end.map_or(Some(list.len()), |end| position(end, list.len()));
            let range = position(*start, list.len()).zip(end).and_then(|(start, end)| list.get(start..end));
            range.into_iter().flatten().step_by(*step).collect()
        }
        (Step::All, Value::Array(list)) => list.iter().collect(),
        (Step::All, Value::Object(map)) => map.values().collect(),
        (Step::Filter(path, equal, text), Value::Array(list)) => {
            let matches = |item: &&Value| {
                let found = path.iter().try_fold(*item, |at, name| at.get(name));
                found.is_some_and(|v| (plain(v) == *text) == *equal)
            };
            list.iter().filter(matches).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the position in a list of this length; negative numbers count from the end.
fn position(number: i64, length: usize) -> Option<usize> {
    match usize::try_from(number) {
        Ok(position) => Some(position),
        Err(_) => length.checked_sub(usize::try_from(number.unsigned_abs()).ok()?),
    }
}

fn parse(path: &str) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut rest = path.trim().trim_start_matches('{').trim_end_matches('}').trim_start_matches('$');
    while !rest.is_empty() {
        if let Some(inner) = rest.strip_prefix('[') {
            let Some(end) = inner.find(']') else {
                return Vec::new();
            };
            match bracket(&inner[..end]) {
                Some(step) => steps.push(step),
                None => return Vec::new(),
            }
            rest = &inner[end + 1..];
            continue;
        }
        let name = rest.trim_start_matches('.');
        let (name, after) = member(name);
        match name.as_str() {
            "" => {}
            "*" => steps.push(Step::All),
            _ => steps.push(Step::Member(name)),
        }
        if after.len() == rest.len() {
            return Vec::new();
        }
        rest = after;
    }
    steps
}

/// Parses a member name up to the next `.` or `[`; a backslash escapes the next character. Returns the rest of the
/// path, too.
fn member(text: &str) -> (String, &str) {
    let mut name = String::new();
    let mut chars = text.char_indices();
    while let Some((i, c)) = chars.next() {
        match c {
            '\\' => name.extend(chars.next().map(|(_, c)| c)),
            '.' | '[' => return (name, &text[i..]),
            c => name.push(c),
        }
    }
    (name, "")
}

fn bracket(inner: &str) -> Option<Step> {
    let inner = inner.trim();
    if inner == "*" {
        return Some(Step::All);
    }
    if let Ok(index) = inner.parse() {
        return Some(Step::Index(index));
    }
    if let Some(filter) = inner.strip_prefix("?(").and_then(|f| f.strip_suffix(')')) {
        let (left, equal, right) = match filter.split_once("==") {
            Some((left, right)) => (left, true, right),
            None => filter.split_once("!=").map(|(left, right)| (left, false, right))?,
        };
        let path = left.trim().strip_prefix('@')?;
        let path = path.split('.').filter(|p| !p.is_empty()).map(str::to_owned).collect();
        return Some(Step::Filter(path, equal, unquote(right.trim()).to_owned()));
    }
    if let Some(slice) = slice(inner) {
        return Some(slice);
    }
    Some(Step::Member(unquote(inner).to_owned()))
}

/// Parses `START:END:STEP`. All parts are optional.
fn slice(inner: &str) -> Option<Step> {
    let number = |text: &str| match text {
        "" => Some(None),
        text => text.parse::<i64>().ok().map(Some),
    };
    let (start, rest) = inner.split_once(':')?;
    let (end, step) = rest.split_once(':').unwrap_or((rest, ""));
    let step = usize::try_from(number(step)?.unwrap_or(1)).ok().filter(|step| *step > 0)?;
    Some(Step::Slice { start: number(start)?.unwrap_or(0), end: number(end)?, step })
}

fn unquote(text: &str) -> &str {
    text.trim_matches(|c| c == '\'' || c == '"')
}
