//! Files in the manifests directory, and the objects in them.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::SystemTime;

use anyhow::{Result, anyhow, ensure};
use serde_json::Value;

const EXTENSIONS: [&str; 3] = [".yaml", ".yml", ".json"];

/// Properties of a file that change with its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    pub modified: SystemTime,
    size: u64,
}

/// Returns the manifests in `dir` and its subdirectories by their relative paths; none if `dir` does not exist. Skips
/// names that begin with a dot.
pub fn list(dir: &Path) -> io::Result<BTreeMap<String, Stamp>> {
    let entries = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
        entries => entries?,
    };
    let mut found = BTreeMap::new();
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with('.') {
            continue;
        }
        if entry.file_type()?.is_dir() {
            found.extend(
                list(&entry.path())?.into_iter().map(|(path, stamp)| (format!("{name}/{path}"), stamp)),
            );
        } else if EXTENSIONS.iter().any(|extension| name.ends_with(extension))
            // Follows links. The file may have been removed meanwhile.
            && let Ok(file) = std::fs::metadata(entry.path())
            && file.is_file()
        {
            found.insert(name, Stamp { modified: file.modified()?, size: file.len() });
        }
    }
    Ok(found)
}

/// Returns the objects of all documents and lists in a file: Namespaces and CustomResourceDefinitions first.
pub fn parse(text: &str) -> Result<Vec<Value>> {
    let mut objects = Vec::new();
    for (line, document) in documents(text) {
        // A long list in JSON may exceed the limit of YAML documents.
        let parsed = api::schema::parse_yaml(document).map(|parsed| parsed.value);
        let parsed = parsed.or_else(|error| serde_json::from_str(document).map_err(|_| error));
        let items = match parsed.map_err(|error| anyhow!("document at line {line}: {error}"))? {
            Value::Null => Vec::new(),
            list if list["kind"].as_str().is_some_and(|kind| kind.ends_with("List"))
                && list["items"].is_array() =>
            {
                list["items"].as_array().cloned().unwrap_or_default()
            }
            object => vec![object],
        };
        for field in ["/apiVersion", "/kind", "/metadata/name"] {
            let has_field = |item: &Value| item.pointer(field).is_some_and(Value::is_string);
            ensure!(
                items.iter().all(has_field),
                "document at line {line}: {} is missing",
                field[1..].replace('/', ".")
            );
        }
        objects.extend(items);
    }
    objects.sort_by_key(|object| {
        !matches!(object["kind"].as_str(), Some("Namespace" | "CustomResourceDefinition"))
    });
    Ok(objects)
}

/// Splits at lines that begin with `---`, as kubectl does. Returns the documents that have more than comments, with the
/// numbers of their first lines.
fn documents(text: &str) -> Vec<(usize, &str)> {
    let (mut starts, mut offset) = (vec![(1, 0)], 0);
    for (number, line) in text.split_inclusive('\n').enumerate() {
        if line
            .strip_prefix("---")
            .is_some_and(|rest| rest.is_empty() || rest.starts_with(char::is_whitespace))
        {
            starts.push((number + 1, offset));
        }
        offset += line.len();
    }
    let ends = starts.iter().skip(1).map(|(_, start)| *start).chain([text.len()]);
    let is_blank =
        |line: &str| matches!(line.trim_start_matches("---").trim_start().chars().next(), None | Some('#'));
    let all = starts.iter().zip(ends).map(|((line, start), end)| (*line, &text[*start..end]));
    all.filter(|(_, document)| !document.lines().all(is_blank)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_and_lists_are_read_with_namespaces_first() {
        let object =
            |kind: &str| format!("{{apiVersion: v1, kind: {kind}, metadata: {{name: a}}, mode: 0644}}");
        let text = format!(
            "# only a comment\n---\n{}\n--- # a list\nkind: List\nitems: [{}, {}]\n---\n",
            object("Secret"),
            object("Service"),
            object("Namespace")
        );
        let objects = parse(&text).unwrap();
        let kinds: Vec<_> = objects.iter().map(|object| object["kind"].as_str().unwrap()).collect();
        assert_eq!(kinds, ["Namespace", "Secret", "Service"]);
        assert_eq!(objects[0]["mode"], 0o644);
        for (invalid, expected) in
            [("kind: Pod", "line 8: apiVersion is missing"), ("a: [", "document at line 8")]
        {
            let error = parse(&format!("{text}---\n{invalid}")).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn only_manifests_are_listed() {
        let dir = tempfile::tempdir().unwrap();
        assert!(list(&dir.path().join("missing")).unwrap().is_empty());
        std::fs::create_dir(dir.path().join("chart")).unwrap();
        for name in ["a.yaml", "a.yaml~", ".a.yaml", "notes.txt", "chart/b.json"] {
            std::fs::write(dir.path().join(name), "").unwrap();
        }
        assert_eq!(Vec::from_iter(list(dir.path()).unwrap().into_keys()), ["a.yaml", "chart/b.json"]);
    }
}
