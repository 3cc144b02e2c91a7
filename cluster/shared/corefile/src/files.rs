//! The files of a DNS configuration: the keys of the ConfigMaps `coredns` and `coredns-custom`, as CoreDNS of k3s sees them.

use std::collections::BTreeMap;

/// Names of the ConfigMaps, with the directory of their keys below `/etc/coredns/`.
pub const CONFIG_MAPS: [(&str, &str); 2] = [("coredns", ""), ("coredns-custom", CUSTOM)];
pub(crate) const CUSTOM: &str = "custom/";
pub(crate) const MAIN: &str = "Corefile";

/// Texts by their path below `/etc/coredns/`.
pub type Files = BTreeMap<String, String>;

/// Returns the files of one ConfigMap. kubectl stores UTF-16 in `binaryData`.
pub fn files_of<'k>(directory: &str, keys: impl Iterator<Item = (&'k String, Vec<u8>)>) -> Files {
    keys.map(|(key, bytes)| (format!("{directory}{key}"), base::config_file::to_text(bytes))).collect()
}

/// Returns the key of a path in a Corefile.
pub(crate) fn key_of(path: &str) -> &str {
    path.strip_prefix("/etc/coredns/").unwrap_or(path).trim_start_matches("./")
}
