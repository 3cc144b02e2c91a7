//! Allowed files and directories at the root of the repository.

use std::process::Command;

use test_support::root;

const ALLOWED: &[&str] = &[
    "Cargo.toml",
    "Cargo.lock",
    "LICENSE",
    "README.md",
    "src",
    "cluster",
    "benches",
    "deploy",
    "docs",
    "chaos-tests",
];

#[test]
fn the_root_directory_has_only_allowed_entries() {
    let listing =
        test_support::run(Command::new("git").args(["ls-tree", "--name-only", "HEAD"]).current_dir(root()));
    let wrong: Vec<&str> =
        listing.lines().filter(|name| !name.starts_with('.') && !ALLOWED.contains(name)).collect();
    assert!(wrong.is_empty(), "not allowed at the top level: {wrong:?}");
}
