//! Allowed dependencies between the crates of this workspace, and banned third-party crates.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::sync::OnceLock;

/// Each directory of `cluster`, and those whose crates it may import besides its own. The product imports no tests.
const LAYERS: &[(&str, &[&str])] = &[
    ("shared", &[]),
    ("control-plane", &["shared"]),
    ("node", &["shared"]),
    ("additions", &["shared", "control-plane", "node"]),
];

/// Crates that `api`, `kinds` and `rules` must not import: they do no I/O and use no async runtime or randomness.
const BANNED_WITHOUT_IO: &[&str] = &["tokio", "hyper", "rand", "rustix", "https", "reqwest", "openraft"];

/// Crates that no dependency may pull in: second TLS backends, C++ code, and unsafe or unmaintained crates.
const BANNED: &[&str] = &["aws-lc-sys", "aws-lc-rs", "openssl-sys", "native-tls", "serde_yml", "im"];

pub fn metadata() -> &'static serde_json::Value {
    static READ: OnceLock<serde_json::Value> = OnceLock::new();
    READ.get_or_init(read_metadata)
}

/// Reads the metadata for this platform only, so that crates of other platforms need not be downloaded.
fn read_metadata() -> serde_json::Value {
    let platform = format!("{}-unknown-linux-gnu", std::env::consts::ARCH);
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--format-version", "1", "--locked", "--filter-platform", &platform])
        .current_dir(super::root())
        .output()
        .expect("cargo metadata runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).expect("cargo metadata is JSON")
}

/// Returns the packages of the workspace with their dependencies, without those of tests.
pub fn dependencies() -> BTreeMap<String, Vec<String>> {
    let metadata = metadata();
    let members: Vec<&str> =
        metadata["workspace_members"].as_array().unwrap().iter().filter_map(|m| m.as_str()).collect();
    metadata["packages"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|package| members.contains(&package["id"].as_str().unwrap()))
        .map(|package| {
            let normal = package["dependencies"].as_array().unwrap().iter().filter(|d| d["kind"].is_null());
            let names = normal.map(|d| d["name"].as_str().unwrap().to_owned()).collect();
            (package["name"].as_str().unwrap().to_owned(), names)
        })
        .collect()
}

/// Returns the packages of the workspace with their metadata, by their directories.
fn members() -> BTreeMap<&'static Path, &'static serde_json::Value> {
    let packages = metadata()["packages"].as_array().unwrap().iter();
    let with_directory = |package: &'static serde_json::Value| {
        let directory = Path::new(package["manifest_path"].as_str().unwrap()).parent().unwrap();
        (directory.strip_prefix(super::root()).unwrap(), package)
    };
    packages.filter(|package| package["source"].is_null()).map(with_directory).collect()
}

/// Returns whether the crate in one directory may import the crate in another.
fn may_import(importer: &Path, imported: &Path) -> bool {
    let is_in = |directory: &Path, layer: &str| directory.starts_with(Path::new("cluster").join(layer));
    match LAYERS.iter().find(|(layer, _)| is_in(importer, layer)) {
        Some((layer, lower)) => lower.iter().chain([layer]).any(|allowed| is_in(imported, allowed)),
        None => !importer.starts_with("cluster"),
    }
}

#[test]
fn imports_go_down() {
    let members = members();
    let dependencies = dependencies();
    let mut wrong = Vec::new();
    for (importer, package) in &members {
        let imports = &dependencies[package["name"].as_str().unwrap()];
        for (imported, other) in &members {
            if imports.iter().any(|name| other["name"] == **name) && !may_import(importer, imported) {
                wrong.push(format!("{} imports {}", importer.display(), imported.display()));
            }
        }
    }
    assert!(members.len() > 30, "only {} crates were found", members.len());
    assert!(wrong.is_empty(), "forbidden imports:\n{}", wrong.join("\n"));
}

#[test]
fn imports_against_the_layers_are_found() {
    for (importer, imported, expected) in [
        ("cluster/node/agent", "cluster/node/runtime", true),
        ("cluster/additions/undo", "cluster/control-plane/store", true),
        ("chaos-tests", "cluster/additions/undo", true),
        ("cluster/node/agent", "cluster/control-plane/store", false),
        ("cluster/control-plane/apiserver", "cluster/additions/undo", false),
        ("cluster/shared/api", "cluster/node/network", false),
        ("cluster/additions/undo", "chaos-tests/fake-api", false),
        ("cluster/other/crate", "cluster/shared/api", false),
    ] {
        assert_eq!(may_import(Path::new(importer), Path::new(imported)), expected, "{importer} {imported}");
    }
}

#[test]
fn a_crate_has_the_name_of_its_directory() {
    for (directory, package) in members() {
        let name = directory.file_name().map_or("trireme", |name| name.to_str().unwrap());
        assert_eq!(package["name"], name);
        for library in
            package["targets"].as_array().unwrap().iter().filter(|target| target["kind"][0] == "lib")
        {
            assert_eq!(library["name"], name.replace('-', "_"));
        }
        for import in
            package["dependencies"].as_array().unwrap().iter().filter(|import| import["path"].is_string())
        {
            assert!(import["rename"].is_null(), "{name} renames {}", import["name"]);
        }
    }
}

#[test]
fn the_crates_with_rules_do_no_io() {
    let dependencies = dependencies();
    for package in ["api", "kinds", "rules"] {
        let imports = &dependencies[package];
        let wrong: Vec<_> =
            imports.iter().filter(|name| BANNED_WITHOUT_IO.contains(&name.as_str())).collect();
        assert!(wrong.is_empty(), "{package} imports {wrong:?}");
    }
}

/// Returns whether a crate of the workspace needs another one, directly or not.
fn needs(dependencies: &BTreeMap<String, Vec<String>>, importer: &str, imported: &str) -> bool {
    let mut imports = dependencies.get(importer).into_iter().flatten();
    imports.any(|name| name == imported || needs(dependencies, name, imported))
}

#[test]
fn crates_wait_for_no_slow_crate_that_they_do_not_use() {
    let dependencies = dependencies();
    assert!(needs(&dependencies, "volumes", "rustic_core"));
    assert!(!needs(&dependencies, "agent", "rustic_core"));
    for reader in ["client", "rules", "network", "scheduler", "gateway", "gateway-controller", "pki", "host"]
    {
        assert!(!needs(&dependencies, reader, "kinds"), "a changed validation rule rebuilds {reader}");
    }
}

#[test]
fn only_the_store_imports_openraft() {
    for (name, imports) in dependencies() {
        assert!(name == "store" || !imports.iter().any(|i| i == "openraft"), "{name} imports openraft");
    }
}

#[test]
fn no_banned_crate_is_a_dependency() {
    let metadata = metadata();
    let resolved = metadata["resolve"]["nodes"].as_array().unwrap();
    let used: Vec<&str> = resolved.iter().filter_map(|node| node["id"].as_str()).collect();
    for banned in BANNED {
        let found =
            used.iter().find(|id| id.contains(&format!("#{banned}@")) || id.ends_with(&format!("/{banned}")));
        assert!(found.is_none(), "banned crate {banned} is a dependency: {found:?}");
    }
}

/// With one of these features, parsing a `Value` fails or recurses without limit if an object has a key such as
/// `$serde_json::private::RawValue`. One request could then crash a server. Any dependency can enable them for all crates.
#[test]
fn serde_json_gives_no_key_a_special_meaning() {
    let resolved = metadata()["resolve"]["nodes"].as_array().unwrap();
    let node = resolved.iter().find(|node| node["id"].as_str().unwrap().contains("#serde_json@")).unwrap();
    let features = node["features"].as_array().unwrap();
    for banned in ["raw_value", "arbitrary_precision"] {
        assert!(!features.contains(&banned.into()), "a crate enables the feature {banned} of serde_json");
    }
}
