//! Product code uses the shared parts: the file writes, backoff and secrets of `base`, and the selectors of `api`.

use std::collections::BTreeSet;

use regex::Regex;

const RENAME: &str = r"fs::rename\b|\brenameat(_with)?\(|\.persist(_noclobber)?\(";
const DOUBLED_DELAY: &str =
    r"struct \w*Backoff\b|\b(pause|delay|wait|retry|backoff) \*=? 2\b|mul\(1 << [a-z]";
const SECRET_FIELD: &str = concat!(
    r"\b((?:\w+_)?(?:token|password|passphrase|secrets?|private_key|secret_key|access_key|key_pem|key_data|plaintext))",
    r": (?:Option<|Arc<|\w+Map<String, )*(?:String|str|&'\w+ str|Vec<u8>|\[u8|Bytes)",
);

/// Files that may rename, each with its reason.
const RENAMES: &[(&str, &str)] = &[
    ("cluster/node/agent/src/run/network_only/files.rs", "replaces a symbolic link"),
    ("cluster/node/agent/src/volumes/projected/atomic.rs", "replaces a symbolic link"),
    ("cluster/node/agent/src/volumes/persistent/by_claim.rs", "hides a symbolic link"),
    ("cluster/node/agent/src/volumes/empty_dir.rs", "publishes a directory"),
    ("cluster/node/agent/src/volumes/local_path/kept.rs", "moves the data of volumes"),
    ("cluster/node/agent/src/volumes/local_path/kept_copy.rs", "publishes a directory"),
    ("cluster/node/agent/src/volumes/local_path/local.rs", "moves the data of volumes"),
    ("cluster/node/agent/src/volumes/removal.rs", "moves files to lost+found"),
    ("cluster/node/agent/src/volumes/local_path/scratch.rs", "publishes a directory"),
    ("cluster/control-plane/apiserver/src/audit/file.rs", "rotates a log"),
    ("cluster/node/network/src/dns/process.rs", "replaces a socket"),
    ("cluster/shared/observe/src/logs/retention.rs", "moves logs"),
    ("cluster/node/runtime/src/image/cache.rs", "publishes a blob that its caller creates by path"),
    ("cluster/node/runtime/src/image/loaded.rs", "moves an extracted layer to the name of its digest"),
    ("cluster/node/runtime/src/image/store/garbage.rs", "moves a directory before its removal"),
    ("cluster/node/runtime/src/image/store/layers.rs", "publishes a directory"),
    ("cluster/node/runtime/src/requirements.rs", "tries a rename in an overlay"),
    ("cluster/node/runtime/src/shim/log.rs", "rotates a log"),
    ("cluster/node/runtime/src/trash.rs", "moves a directory before its removal"),
    ("cluster/node/runtime/src/tree.rs", "moves a directory before its removal"),
    (
        "cluster/control-plane/store/src/disk/mod.rs",
        "the simulator replaces this layer, to crash between any two operations",
    ),
    ("src/commands/envtest.rs", "replaces a symbolic link"),
    ("src/daemons/agent/kubelet_dir.rs", "replaces a directory by a symbolic link"),
    (
        "cluster/additions/local/src/balancer/image_registry/storage.rs",
        "publishes an upload that spans several requests",
    ),
    ("cluster/additions/local/src/states/catalog.rs", "publishes and moves directories"),
];

/// Fields that are only named like secrets, each with its content.
const NOT_SECRET: &[(&str, &str)] =
    &[("IscsiError.secret", "the name of a Secret"), ("Status.continue_token", "a position in a list")];

/// Returns the path and the code of each file of the product, without tests and without `base` itself.
fn product_code() -> Vec<(String, String)> {
    let mut files = Vec::new();
    for path in super::sources() {
        let name = path.strip_prefix(super::root()).unwrap().display().to_string();
        let is_product = name.starts_with("src/") || name.starts_with("cluster/");
        let is_test = name.contains("/tests/") || name.ends_with("tests.rs");
        if is_product && !is_test && !name.starts_with("cluster/shared/base/") {
            let mut text = std::fs::read_to_string(&path).expect("readable source");
            text.truncate(text.find("mod tests {").unwrap_or(text.len()));
            files.push((name, text));
        }
    }
    files
}

fn files_with(pattern: &str) -> BTreeSet<String> {
    let pattern = Regex::new(pattern).unwrap();
    product_code().into_iter().filter(|(_, code)| pattern.is_match(code)).map(|(name, _)| name).collect()
}

/// Returns `TYPE.FIELD` for each plain field that is named like a secret, in types with a derived `Debug`.
fn printable_secrets(code: &str) -> BTreeSet<String> {
    let header = Regex::new(r"((?:#\[.*\n)+)(?:pub\S* )?(?:struct|enum) (\w+).*\{\n").unwrap();
    let field = Regex::new(SECRET_FIELD).unwrap();
    let mut found = BTreeSet::new();
    for item in header.captures_iter(code) {
        let attributes = &item[1];
        let is_printable_message = attributes.contains("Message") && !attributes.contains("skip_debug");
        if attributes.contains("Debug") || is_printable_message {
            let body = code[item.get(0).unwrap().end()..].split("\n}").next().unwrap();
            found.extend(field.captures_iter(body).map(|field| format!("{}.{}", &item[2], &field[1])));
        }
    }
    found
}

fn assert_only(mut found: BTreeSet<String>, exceptions: &[(&str, &str)], advice: &str) {
    for (name, reason) in exceptions {
        assert!(found.remove(*name), "the exception for {name} ({reason}) is unused: remove it");
    }
    assert!(found.is_empty(), "{advice}: {found:#?}");
}

#[test]
fn files_are_replaced_in_one_way() {
    assert_only(files_with(RENAME), RENAMES, "use base::atomic_file, or add the reason to RENAMES");
}

#[test]
fn delays_grow_in_one_way() {
    assert_only(files_with(DOUBLED_DELAY), &[], "use base::Backoff");
}

#[test]
fn the_label_selector_of_kube_is_unused() {
    assert_only(files_with("SelectorExt"), &[], "use api::selector::LabelSelector");
}

#[test]
fn the_api_crate_uses_neither_files_nor_jitter() {
    let mut users = files_with("atomic_file|Backoff::jittered");
    users.retain(|name| name.starts_with("cluster/shared/api/") || name.starts_with("cluster/shared/kinds/"));
    assert_only(users, &[], "the api crate must stay free of I/O and randomness");
}

#[test]
fn secrets_cannot_be_printed() {
    let code: String = product_code().into_iter().map(|(_, code)| code).collect();
    assert_only(printable_secrets(&code), NOT_SECRET, "use base::Secret, or add the field to NOT_SECRET");
}

#[test]
fn printable_secrets_are_found() {
    for (attributes, field, expected) in [
        ("#[derive(Debug)]\n#[serde(default)]", "pub join_token: Option<String>", 1),
        ("#[derive(prost::Message)]", "plaintext: Vec<u8>", 1),
        ("#[derive(prost::Message)]\n#[prost(skip_debug)]", "plaintext: Vec<u8>", 0),
        ("#[derive(Debug)]", "password: Secret", 0),
        ("#[derive(Clone)]", "password: String", 0),
    ] {
        let code = format!("{attributes}\npub struct Login {{\n    {field},\n}}\n");
        assert_eq!(printable_secrets(&code).len(), expected, "{code}");
    }
}
