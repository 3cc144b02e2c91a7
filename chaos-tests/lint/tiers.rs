//! Every test has a tier: `cargo test`, `.ci/run` or `.ci/release` runs it.
//!
//! `.ci/run` runs all tests of the packages that are not default members, and all ignored tests that `.ci/tiers` does
//! not name. The end-to-end tests read that file themselves.

use std::path::Path;

use regex::Regex;
use test_support::root;

/// The step in `.ci/tiers` of functions that are no tests.
const NO_STEP: &str = "none";

fn read(path: impl AsRef<Path>) -> String {
    std::fs::read_to_string(root().join(path)).unwrap()
}

/// Returns the step and the filter of each row of `.ci/tiers`.
fn rows(table: &str) -> Vec<(&str, &str)> {
    let lines = table.lines().filter(|line| !line.starts_with('#'));
    lines
        .map(|line| line.split_once(' ').expect("two columns"))
        .map(|(step, filter)| (step, filter.trim()))
        .collect()
}

/// Returns the ignored tests of a source file whose reason does not begin with the tier that runs them.
fn misplaced(path: &str, source: &str, rows: &[(&str, &str)]) -> Vec<String> {
    if !source.contains("ignore") {
        return Vec::new();
    }
    let pattern = r#"(?m)^ *#\[(?:cfg_attr\(.*, *)?ignore\b(?: = "([^"]*)")?(?s:.*?)\bfn (\w+)"#;
    let module = path.trim_end_matches(".rs").trim_end_matches("/mod").replace('/', "::");
    let mut wrong = Vec::new();
    for found in Regex::new(pattern).unwrap().captures_iter(source) {
        let name = format!("{module}::{}", &found[2]);
        let tier = match rows.iter().find(|(_, filter)| name.contains(filter)) {
            None => "ci: ",
            Some((NO_STEP, _)) => "no test: ",
            Some(_) => "release: ",
        };
        if !found.get(1).is_some_and(|reason| reason.as_str().starts_with(tier)) {
            wrong.push(format!("{name}: begin its reason with {tier:?}, or change .ci/tiers"));
        }
    }
    wrong
}

#[test]
fn every_ignored_test_names_the_tier_that_runs_it() {
    let table = read(".ci/tiers");
    let mut wrong = Vec::new();
    for file in super::sources() {
        let path = file.strip_prefix(root()).unwrap().to_str().unwrap();
        wrong.extend(misplaced(path, &read(path), &rows(&table)));
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn a_missing_or_wrong_tier_is_found() {
    let rows = [("machine", "machine::"), (NO_STEP, "child")];
    for (path, attribute, name, is_wrong) in [
        ("a.rs", r#"ignore = "ci: slow""#, "slow", false),
        ("machine/mod.rs", r#"ignore = "release: slow""#, "boots", false),
        ("a.rs", r#"ignore = "no test: a process""#, "child", false),
        ("a.rs", "ignore", "slow", true),
        ("a.rs", "cfg_attr(unix, ignore)", "slow", true),
        ("a.rs", r#"ignore = "flaky""#, "slow", true),
        ("a.rs", r#"ignore = "release: slow""#, "slow", true),
        ("state_machine.rs", r#"ignore = "ci: slow""#, "slow", true),
    ] {
        let source = format!("#[{attribute}]\n#[test]\nasync fn {name}() {{}}");
        assert_eq!(misplaced(path, &source, &rows).len(), usize::from(is_wrong), "{path}: {source}");
    }
}

#[test]
fn the_release_script_runs_every_step_of_the_table() {
    let script = read(".ci/release");
    let steps = script.lines().find_map(|line| line.strip_prefix("steps=(")).expect("a list of steps");
    for (step, _) in rows(&read(".ci/tiers")).into_iter().filter(|(step, _)| *step != NO_STEP) {
        assert!(steps.split([' ', ')']).any(|known| known == step), ".ci/release has no step {step}");
        assert!(script.contains(&format!("ignored_tests {step} ")), "the step {step} runs no tests");
    }
}

#[test]
fn every_package_has_a_tier_and_the_product_has_the_first() {
    let metadata = super::imports::metadata();
    let script = read(".ci/run");
    let of_ci =
        script.lines().find_map(|line| line.strip_prefix("other_packages=(")).expect("a list of packages");
    for package in metadata["packages"].as_array().unwrap() {
        let is_in = |list: &str| metadata[list].as_array().unwrap().contains(&package["id"]);
        if is_in("workspace_members") && !is_in("workspace_default_members") {
            let name = package["name"].as_str().unwrap();
            let manifest = Path::new(package["manifest_path"].as_str().unwrap());
            assert!(!manifest.starts_with(root().join("cluster")), "add {name} to default-members");
            assert!(
                of_ci.split([' ', ')']).any(|known| known == name),
                "add {name} to other_packages in .ci/run"
            );
        }
    }
}

#[test]
fn the_tests_of_the_product_install_no_package() {
    let mut files = super::sources();
    files.retain(|file| ["src", "cluster"].iter().any(|top| file.starts_with(root().join(top))));
    files.retain(|file| read(file).contains("debian::installed"));
    assert!(files.is_empty(), "use debian::program or debian::file, which only unpack: {files:#?}");
}
