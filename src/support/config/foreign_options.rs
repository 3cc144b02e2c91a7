//! Advice for the flags and keys of k3s, kubeadm and Kubernetes' components that a server or an agent does not have.

use base::config_file::is_same_key;

const ADVICE: &str = include_str!("foreign_options.txt");

/// Returns the advice for a flag or a key, in any spelling.
pub fn advice(written: &str) -> Option<&'static str> {
    // In k3s, a final `+` appends to a list.
    let written = written.trim_end_matches('+').replace(['-', '_'], "").to_ascii_lowercase();
    let is_match = |name: &str| match name.strip_suffix('*') {
        Some(start) => written.starts_with(&start.replace('-', "")),
        None => is_same_key(name, &written),
    };
    let mut entries = ADVICE.split("\n\n").filter_map(|paragraph| paragraph.split_once("\n=> "));
    entries
        .find(|(names, _)| names.split_ascii_whitespace().any(is_match))
        .map(|(_, advice)| advice.trim_end())
}
