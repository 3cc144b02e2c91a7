//! Generates the reference pages in `docs` from the code, and compares them with the files.

mod annotations;
mod commands;
mod configuration;
mod page;

use std::path::Path;

/// Environment variable with which the test writes the pages instead of comparing them.
const WRITE: &str = "TRIREME_WRITE_REFERENCE";

#[test]
fn reference_pages_match_the_code() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let pages = [
        ("docs/reference/commands.md", commands::page()),
        ("docs/reference/configuration.md", configuration::page()),
        ("docs/reference/annotations.md", annotations::page()),
    ];
    for (name, text) in pages {
        let path = root.join(name);
        if std::env::var_os(WRITE).is_some() {
            std::fs::write(&path, text).unwrap();
        } else {
            assert!(
                std::fs::read_to_string(&path).is_ok_and(|current| current == text),
                "{name} differs from the code. Write it again: {WRITE}=1 cargo test --bin trireme reference"
            );
        }
    }
}
