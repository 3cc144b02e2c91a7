//! Size limits of files and directories. Those of functions are in `.clippy.toml`.

use std::collections::BTreeSet;
use std::path::Path;

use crate::tokens::{TESTS_MODULE, is_test_file};

/// Maximum lines of a file, without its tests module.
const FILE_LINES_MAX: usize = 650;
/// Maximum entries of a directory with Rust files in or below it.
const ENTRIES_MAX: usize = 22;
/// Marks a file that consists of a data table. It is exempt from the limit.
const TABLE_MARK: &str = "// A table of facts.";

fn is_too_long(path: &Path, text: &str) -> bool {
    let is_exempt = is_test_file(path) || text.lines().any(|line| line == TABLE_MARK);
    let code = text.split_once(TESTS_MODULE).map_or(text, |(code, _)| code);
    !is_exempt && code.lines().count() > FILE_LINES_MAX
}

#[test]
fn files_are_within_their_limit() {
    let mut too_long = super::sources();
    too_long.retain(|path| {
        let text = std::fs::read_to_string(path).expect("readable source");
        is_too_long(path.strip_prefix(super::root()).unwrap(), &text)
    });
    assert!(
        too_long.is_empty(),
        "a file may have {FILE_LINES_MAX} lines; split by responsibility: {too_long:#?}"
    );
}

#[test]
fn long_files_are_found_unless_they_are_tables_or_tests() {
    let text = "fn f() {}\n".repeat(FILE_LINES_MAX + 1);
    assert!(is_too_long(Path::new("a.rs"), &text));
    assert!(!is_too_long(Path::new("tests/a.rs"), &text));
    assert!(!is_too_long(Path::new("a.rs"), &format!("{TABLE_MARK}\n{text}")));
    assert!(!is_too_long(Path::new("a.rs"), &format!("{TESTS_MODULE}{text}}}")));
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
