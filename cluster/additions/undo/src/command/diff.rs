//! Prints the difference between two versions of an object.

use anyhow::Result;
use api::json::{Value, get_mut, text};
use api::well_known::LAST_APPLIED_ANNOTATION;

use terminal::output::controls_layout;

/// Time after which a diff is finished in a simpler way, with more changed lines.
const TIME_LIMIT: std::time::Duration = std::time::Duration::from_secs(2);

/// Returns a unified diff of the YAML of both; null is an absent object.
pub(super) fn unified(before: &Value, after: &Value, shows_secrets: bool) -> Result<String> {
    let mut sides = [before.clone(), after.clone()];
    for side in &mut sides {
        if let Some(annotations) = get_mut(side, "metadata.annotations").and_then(Value::as_object_mut) {
            annotations.remove(LAST_APPLIED_ANNOTATION);
        }
        api::json::remove_empty(side, "metadata.annotations");
    }
    if !shows_secrets
        && sides.iter().any(|side| (text(side, "apiVersion"), text(side, "kind")) == ("v1", "Secret"))
    {
        hide_values(&mut sides[0], after, "*** (before)");
        hide_values(&mut sides[1], before, "*** (after)");
    }
    let yaml = |side: &Value| if side.is_null() { Ok(String::new()) } else { serde_saphyr::to_string(side) };
    let before = yaml(&sides[0])?;
    let after = yaml(&sides[1])?;
    let diff = similar::TextDiff::configure().timeout(TIME_LIMIT).diff_lines(&before, &after);
    let diff = diff.unified_diff().context_radius(5).to_string();
    Ok(diff.split_terminator('\n').map(|line| printable(line) + "\n").collect())
}

fn hide_values(secret: &mut Value, other: &Value, changed: &str) {
    let data = get_mut(secret, "data").and_then(Value::as_object_mut);
    for (key, value) in data.into_iter().flat_map(|data| data.iter_mut()) {
        let is_changed = other["data"].get(key.as_str()).is_some_and(|other| other != value);
        *value = if is_changed { changed } else { "***" }.into();
    }
}

/// Returns the text as one line, without the characters with which other users could control the terminal.
pub(super) fn printable(text: &str) -> String {
    text.replace(|c: char| controls_layout(c) && c != '\t', "\u{fffd}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::json::json;

    #[test]
    fn values_of_secrets_are_hidden_unless_requested() {
        let secret = |value: &str| {
            let metadata = json!({ "annotations": { LAST_APPLIED_ANNOTATION: value } });
            json!({ "apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": { "a": value, "b": "c2FtZQ==" } })
        };
        let hidden = unified(&secret("b2xk"), &secret("bmV3"), false).unwrap();
        assert!(hidden.contains("(before)") && hidden.contains("(after)"), "{hidden}");
        assert!(["b2xk", "bmV3", "c2FtZQ"].iter().all(|value| !hidden.contains(value)), "{hidden}");
        assert!(!unified(&secret("b2xk"), &Value::Null, false).unwrap().contains("b2xk"));
        let shown = unified(&secret("b2xk"), &secret("bmV3"), true).unwrap();
        assert!(shown.contains("-  a: b2xk\n+  a: bmV3\n"), "{shown}");
    }
}
