//! Allowed dependencies between the crates of this workspace, and banned third-party crates.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::OnceLock;

/// Crate, and the workspace crates that it may import. Every crate must be listed.
const ALLOWED_IMPORTS: &[(&str, &[&str])] = &[
    ("trireme-api", &[]),
    ("trireme-store", &[]),
    ("trireme-volume-data", &[]),
    ("trireme-test-support", &[]),
    ("trireme-test-runner", &["trireme-test-support"]),
    ("trireme-fake-api", &["trireme-rules", "trireme-api", "trireme-client"]),
    ("trireme-features", &[]),
    ("trireme-base", &[]),
    ("trireme-https", &[]),
    ("trireme-console", &[]),
    ("trireme-undo", &["trireme-api", "trireme-rules"]),
    // Traces connections and predicts drains with the code that decides them.
    (
        "trireme-why",
        &[
            "trireme-api",
            "trireme-client",
            "trireme-rules",
            "trireme-fencing",
            "trireme-network",
            "trireme-scheduler",
        ],
    ),
    ("trireme-client", &["trireme-api"]),
    ("trireme-fencing", &[]),
    ("trireme-fencing-model", &["trireme-fencing"]),
    ("trireme-rules", &["trireme-api", "trireme-fencing"]),
    ("trireme-corefile", &["trireme-api"]),
    ("trireme-grpc", &[]),
    ("trireme-observe", &["trireme-api"]),
    ("trireme-pki", &["trireme-api"]),
    (
        "trireme-registry",
        &[
            "trireme-api",
            "trireme-store",
            "trireme-pki",
            "trireme-grpc",
            "trireme-corefile",
            "trireme-observe",
        ],
    ),
    ("trireme-import", &["trireme-api", "trireme-store", "trireme-pki", "trireme-registry"]),
    (
        "trireme-apiserver",
        &[
            "trireme-api",
            "trireme-store",
            "trireme-pki",
            "trireme-registry",
            "trireme-rules",
            "trireme-observe",
        ],
    ),
    ("trireme-backup", &["trireme-api", "trireme-client", "trireme-store"]),
    ("trireme-terminal", &["trireme-api"]),
    // Signs certificates and rotates keys.
    (
        "trireme-controllers",
        &["trireme-api", "trireme-client", "trireme-rules", "trireme-fencing", "trireme-pki"],
    ),
    ("trireme-faults", &["trireme-client", "trireme-pki"]),
    ("trireme-cluster-chaos", &["trireme-faults", "trireme-test-support"]),
    ("trireme-gateway", &["trireme-api"]),
    ("trireme-gateway-controller", &["trireme-api", "trireme-client", "trireme-rules", "trireme-gateway"]),
    ("trireme-scheduler", &["trireme-api", "trireme-client", "trireme-rules"]),
    ("trireme-runtime", &["trireme-fencing"]),
    ("trireme-network", &["trireme-api", "trireme-client", "trireme-rules", "trireme-corefile"]),
    (
        "trireme-agent",
        &[
            "trireme-api",
            "trireme-client",
            "trireme-rules",
            "trireme-fencing",
            "trireme-runtime",
            "trireme-network",
            "trireme-pki",
            "trireme-volume-data",
            "trireme-grpc",
            "trireme-observe",
        ],
    ),
    // A feature imports the crates in which it registers. None of them imports it.
    (
        "trireme-volumes",
        &[
            "trireme-agent",
            "trireme-api",
            "trireme-apiserver",
            "trireme-backup",
            "trireme-client",
            "trireme-controllers",
            "trireme-registry",
            "trireme-rules",
            "trireme-runtime",
            "trireme-store",
            "trireme-terminal",
            "trireme-volume-data",
            "trireme-why",
        ],
    ),
];

/// Crates that all may import.
const COMMON_CRATES: &[&str] = &["trireme-base", "trireme-features", "trireme-https"];

/// Crates that may import all others. No crate may import them.
const TOP_LEVEL_CRATES: &[&str] =
    &["trireme", "chaos-tests", "chaos-controllers", "trireme-benches", "trireme-lint"];

/// Crates that `api` and `rules` must not import: they do no I/O and use no async runtime or randomness.
const BANNED_WITHOUT_IO: &[&str] =
    &["tokio", "hyper", "rand", "rustix", "trireme-https", "reqwest", "openraft"];

/// Crates that no dependency may pull in: second TLS backends, C++ code, and unsafe or unmaintained crates.
const BANNED: &[&str] = &["aws-lc-sys", "aws-lc-rs", "openssl-sys", "native-tls", "rsa", "serde_yml", "im"];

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

#[test]
fn crates_import_only_allowed_crates() {
    let mut wrong = Vec::new();
    for (name, imports) in dependencies() {
        if TOP_LEVEL_CRATES.contains(&name.as_str()) {
            continue;
        }
        let Some((_, allowed)) = ALLOWED_IMPORTS.iter().find(|(known, _)| *known == name) else {
            wrong.push(format!("{name} is not in ALLOWED_IMPORTS"));
            continue;
        };
        for import in imports.iter().filter(|import| *import == "trireme" || import.starts_with("trireme-")) {
            if !allowed.contains(&import.as_str()) && !COMMON_CRATES.contains(&import.as_str()) {
                wrong.push(format!("{name} imports {import}"));
            }
        }
    }
    assert!(wrong.is_empty(), "forbidden imports:\n{}", wrong.join("\n"));
}

#[test]
fn the_api_and_rules_crates_do_no_io() {
    let dependencies = dependencies();
    for package in ["trireme-api", "trireme-rules"] {
        let imports = &dependencies[package];
        let wrong: Vec<_> =
            imports.iter().filter(|name| BANNED_WITHOUT_IO.contains(&name.as_str())).collect();
        assert!(wrong.is_empty(), "{package} imports {wrong:?}");
    }
}

#[test]
fn only_the_store_imports_openraft() {
    for (name, imports) in dependencies() {
        assert!(
            name == "trireme-store" || !imports.iter().any(|i| i == "openraft"),
            "{name} imports openraft"
        );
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
