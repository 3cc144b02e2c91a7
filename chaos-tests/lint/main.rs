//! Rules for the source tree: allowed imports between crates and modules, sizes of files, top-level
//! files, types of errors, and references from the documentation.
//!
//! The tests read `cargo metadata` and the sources, so that new crates, files and functions are covered automatically.

mod base_parts;
mod cycles;
mod discouraged;
mod docs;
mod features;
mod imports;
mod links;
mod metrics;
mod names;
mod release;
mod sizes;
mod tiers;
mod tokens;
mod top_level;

use std::path::PathBuf;

use test_support::root;

/// All Rust source files of the repository.
fn sources() -> Vec<PathBuf> {
    let mut found = Vec::new();
    for top in ["src", "cluster", "benches", "chaos-tests"] {
        collect(&root().join(top), &mut found);
    }
    found.sort();
    assert!(found.len() > 10, "only {} source files found: wrong root directory?", found.len());
    found
}

fn collect(dir: &std::path::Path, found: &mut Vec<PathBuf>) {
    let Ok(entries) = std::fs::read_dir(dir) else { return };
    for entry in entries {
        let path = entry.expect("readable directory").path();
        if path.is_dir() {
            if path.file_name().is_some_and(|name| name != "target") {
                collect(&path, found);
            }
        } else if path.extension().is_some_and(|ext| ext == "rs") {
            found.push(path);
        }
    }
}
