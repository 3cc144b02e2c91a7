//! Allowed files and directories at the root of the repository.

use std::process::Command;

use test_support::root;

const ALLOWED: &[&str] = &[
    "Cargo.toml",
    "Cargo.lock",
    "LICENSE",
    "README.md",
    "CHANGELOG.md",
    "src",
    "cluster",
    "benches",
    "deploy",
    "docs",
    "chaos-tests",
];

/// Returns the committed entries of a clone, or all entries of an unpacked archive except cargo's output and logs.
fn entries() -> Vec<String> {
    if root().join(".git").exists() {
        let mut git = Command::new("git");
        // Root may test the clone of another user.
        git.args(["--git-dir=.git", "ls-tree", "--name-only", "HEAD"]).current_dir(root());
        return test_support::run(&mut git).lines().map(str::to_owned).collect();
    }
    let names =
        std::fs::read_dir(root()).unwrap().map(|entry| entry.unwrap().file_name().display().to_string());
    names.filter(|name| name != "target" && !name.ends_with(".log")).collect()
}

#[test]
fn the_root_directory_has_only_allowed_entries() {
    let mut wrong = entries();
    wrong.retain(|name| !name.starts_with('.') && !ALLOWED.contains(&name.as_str()));
    assert!(wrong.is_empty(), "not allowed at the top level: {wrong:?}");
}
