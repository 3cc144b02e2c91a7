//! References from the documentation to the code: files exist and contain the named functions.

use std::path::{Path, PathBuf};

use regex::Regex;
use test_support::root;

/// Returns all files below a directory, except the output of builds.
pub fn files_below(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory).expect("readable directory") {
        let path = entry.expect("readable directory").path();
        if !path.is_dir() {
            files.push(path);
        } else if !path.ends_with("target") {
            files.extend(files_below(&path));
        }
    }
    files
}

pub fn is_markdown(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "md")
}

/// Returns the README, the changelog and all pages in `docs`.
pub fn pages() -> Vec<PathBuf> {
    let mut pages = files_below(&root().join("docs"));
    pages.retain(|path| is_markdown(path));
    pages.extend(["README.md", "CHANGELOG.md"].map(|name| root().join(name)));
    pages
}

/// Returns the functions of a table row, such as `step` and `Store::view`, that the file does not define.
fn missing_functions<'r>(row: &'r str, source: &str) -> Vec<&'r str> {
    let names = Regex::new(r"`([A-Za-z_:]+)`").unwrap();
    let columns: Vec<&str> = row.split('|').collect();
    let Some(functions) = columns.get(columns.len().saturating_sub(3)) else { return Vec::new() };
    let names = names.captures_iter(functions).map(|found| found.get(1).unwrap().as_str());
    names
        .filter(|name| {
            let name = name.rsplit("::").next().unwrap_or(name);
            !Regex::new(&format!(r"\bfn {name}\b")).unwrap().is_match(source)
        })
        .collect()
}

#[test]
fn documentation_names_existing_files_and_functions() {
    let file = Regex::new(r"`((?:src|cluster|chaos-tests|benches|deploy)/[\w./-]+\.\w+)`").unwrap();
    let mut wrong = Vec::new();
    let mut checked = 0;
    for page in pages() {
        let text = std::fs::read_to_string(&page).expect("readable page");
        let shown = page.strip_prefix(root()).unwrap().display();
        for (number, line) in text.lines().enumerate() {
            for found in file.captures_iter(line) {
                checked += 1;
                let Ok(source) = std::fs::read_to_string(root().join(&found[1])) else {
                    wrong.push(format!("{shown}:{}: {} does not exist", number + 1, &found[1]));
                    continue;
                };
                if line.trim_end().ends_with(&format!("| {} |", &found[0])) {
                    let missing = missing_functions(line, &source);
                    wrong.extend(
                        missing.iter().map(|name| {
                            format!("{shown}:{}: {} does not define {name}", number + 1, &found[1])
                        }),
                    );
                }
            }
        }
    }
    assert!(checked > 50, "only {checked} references found");
    assert!(wrong.is_empty(), "outdated references:\n{}", wrong.join("\n"));
}
