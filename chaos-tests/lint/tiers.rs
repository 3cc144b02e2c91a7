//! Every test has a tier: `cargo test`, `.ci/run` or `.ci/release` runs it.
//!
//! `.ci/run` runs all tests of the simulators and benchmarks, and all ignored tests that `.ci/tiers` does
//! not name. The end-to-end tests read that file themselves.

use std::path::Path;

use regex::Regex;
use test_support::root;
use test_support::tiers::{NO_STEP, rows};

fn read(path: impl AsRef<Path>) -> String {
    std::fs::read_to_string(root().join(path)).unwrap()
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
    let rows = Vec::from_iter(rows());
    let mut wrong = Vec::new();
    for file in super::sources() {
        let path = file.strip_prefix(root()).unwrap().to_str().unwrap();
        wrong.extend(misplaced(path, &read(path), &rows));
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
    for (step, _) in rows().filter(|(step, _)| *step != NO_STEP) {
        assert!(steps.split([' ', ')']).any(|known| known == step), ".ci/release has no step {step}");
        assert!(script.contains(&format!("ignored_tests {step} ")), "the step {step} runs no tests");
    }
}

#[test]
fn cargo_test_runs_the_tests_of_every_product_crate() {
    for package in super::imports::metadata()["packages"].as_array().unwrap() {
        let name = package["name"].as_str().unwrap();
        let is_of_product =
            Path::new(package["manifest_path"].as_str().unwrap()).starts_with(root().join("cluster"));
        assert!(!is_of_product || !test_runner::PACKAGES_OF_CI.contains(&name), "only CI tests {name}");
    }
}

#[test]
fn the_tests_of_the_product_install_no_package() {
    let mut files = super::sources();
    files.retain(|file| ["src", "cluster"].iter().any(|top| file.starts_with(root().join(top))));
    files.retain(|file| read(file).contains("debian::installed"));
    assert!(files.is_empty(), "use debian::program or debian::file, which only unpack: {files:#?}");
}

/// CI runs as root, and would not notice that a test is no longer left out for other users.
#[test]
fn unit_tests_that_need_root_are_named_by_their_current_modules() {
    let prefix = Regex::new(r#""([\w:]+)::tests\b"#).unwrap();
    let mut modules = Vec::new();
    for file in super::sources().iter().filter(|file| file.ends_with("src/lib.rs")) {
        let source = read(file);
        let list = source.split_once("sandbox!(").map_or("", |(_, rest)| rest);
        modules
            .extend(prefix.captures_iter(list).map(|found| file.with_file_name(found[1].replace("::", "/"))));
    }
    assert!(!modules.is_empty(), "no `sandbox!` was found");
    modules.retain(|module| !module.is_dir() && !module.with_extension("rs").is_file());
    assert!(modules.is_empty(), "`sandbox!` names modules that do not exist: {modules:#?}");
}
