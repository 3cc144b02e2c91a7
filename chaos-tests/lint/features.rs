//! One set of cargo features: however packages are selected, their dependencies are those that the workspace compiles.

use std::collections::BTreeSet;

/// Returns `NAME VERSION FEATURES` of the third-party crates behind these kinds of dependencies.
fn variants(selection: &[&str], edges: &str) -> BTreeSet<String> {
    let mut cargo = test_support::cargo();
    cargo.args(["tree", "--locked", "--prefix=none", "--format={p} {f}", "--edges", edges]).args(selection);
    let tree = test_support::run(&mut cargo);
    tree.lines()
        .filter(|line| !line.is_empty() && !line.contains("(/"))
        .map(|line| line.replace(" (*)", ""))
        .collect()
}

#[test]
#[ignore = "ci: resolves the dependencies twice for each package"]
fn every_package_uses_the_same_features() {
    let mut missing = BTreeSet::new();
    // The first pass has the crates of the binary, the second adds those that run at compile time.
    for (section, edges) in [("dependencies", "normal,no-proc-macro"), ("build-dependencies", "normal,build")]
    {
        let workspace = variants(&["--workspace"], &format!("{edges},dev"));
        // Dependencies of tests only add features, so the build without them differs most.
        for package in super::imports::dependencies().keys() {
            for variant in variants(&["--package", package], edges).difference(&workspace) {
                let name: String = variant.split_inclusive(' ').take(2).collect();
                let wanted = workspace.iter().filter(|other| other.starts_with(&name));
                missing.extend(wanted.map(|wanted| format!("[{section}] {wanted}")));
            }
        }
    }
    assert!(
        missing.is_empty(),
        "cluster/shared/features/Cargo.toml needs these crates and features: {missing:#?}"
    );
}
