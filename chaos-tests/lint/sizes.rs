//! Size limits of directories, and of files and functions in statements as `statements.rs` counts them.

use std::collections::BTreeSet;
use std::path::Path;

use crate::statements::Size;
use crate::tokens::{is_test_file, without_tests};

/// Maximum statements of a file, without its tests module.
const FILE_STATEMENTS_MAX: usize = 270;
/// Maximum statements of a function.
const FUNCTION_STATEMENTS_MAX: usize = 50;
/// Maximum entries of a directory with Rust files in or below it.
const ENTRIES_MAX: usize = 22;
/// Marks a file that consists of a data table. It is exempt from the limits.
const TABLE_MARK: &str = "// A table of facts.";

/// Returns a message for each limit that the file exceeds.
fn violations(path: &Path, text: &str) -> Vec<String> {
    let mut found = Vec::new();
    if text.lines().any(|line| line == TABLE_MARK) {
        return found;
    }
    let size = Size::measure(without_tests(text));
    if size.statements > FILE_STATEMENTS_MAX && !is_test_file(path) {
        found.push(format!("{}: {} statements", path.display(), size.statements));
    }
    for (name, statements) in size.functions {
        if statements > FUNCTION_STATEMENTS_MAX {
            found.push(format!("{}: fn {name} has {statements} statements", path.display()));
        }
    }
    found
}

#[test]
fn files_and_functions_are_within_their_limits() {
    let mut too_long = Vec::new();
    for path in super::sources() {
        let text = std::fs::read_to_string(&path).expect("readable source");
        too_long.extend(violations(path.strip_prefix(super::root()).unwrap(), &text));
    }
    assert!(
        too_long.is_empty(),
        "a file may have {FILE_STATEMENTS_MAX} statements, a function {FUNCTION_STATEMENTS_MAX}; split by responsibility:\n{}",
        too_long.join("\n")
    );
}

#[test]
fn long_functions_are_found() {
    let check = |statements| {
        let text = format!("impl A {{ pub async fn long(&self) {{ {} }} }}", "let x = 1;".repeat(statements));
        violations(Path::new("a.rs"), &text)
    };
    assert!(check(FUNCTION_STATEMENTS_MAX).is_empty());
    let too_many = FUNCTION_STATEMENTS_MAX + 1;
    assert_eq!(check(too_many), [format!("a.rs: fn long has {too_many} statements")]);
}

#[test]
fn long_files_are_found_unless_they_are_tables_or_tests() {
    let text = "fn f() {}\n".repeat(FILE_STATEMENTS_MAX + 1);
    assert_eq!(violations(Path::new("a.rs"), &text).len(), 1);
    assert!(violations(Path::new("tests/a.rs"), &text).is_empty());
    assert!(violations(Path::new("a.rs"), &format!("{TABLE_MARK}\n{text}")).is_empty());
}

#[test]
fn directories_can_be_read_at_a_glance() {
    let sources = super::sources();
    let directories: BTreeSet<&Path> = sources.iter().flat_map(|path| path.ancestors().skip(1)).collect();
    let is_crowded = |directory: &&Path| {
        directory.starts_with(super::root()) && directory.read_dir().unwrap().count() > ENTRIES_MAX
    };
    let crowded: Vec<_> = directories.into_iter().filter(is_crowded).collect();
    assert!(
        crowded.is_empty(),
        "a directory may have {ENTRIES_MAX} entries; group them by subject: {crowded:#?}"
    );
}

#[test]
fn modules_with_children_are_in_mod_rs() {
    let beside: Vec<_> =
        super::sources().into_iter().filter(|path| path.with_extension("").is_dir()).collect();
    assert!(beside.is_empty(), "move NAME.rs to NAME/mod.rs: {beside:?}");
}

#[test]
fn every_crate_has_documentation() {
    for path in super::sources().iter().filter(|path| path.ends_with("src/lib.rs")) {
        let text = std::fs::read_to_string(path).expect("readable source");
        assert!(text.starts_with("//!"), "{} has no crate documentation (//!)", path.display());
    }
}
