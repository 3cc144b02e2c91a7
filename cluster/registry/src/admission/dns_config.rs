//! Warnings about the Corefile of the cluster DNS. It is never rejected: a CoreDNS of the user may read it, too.

use corefile::{CONFIG_MAP, Corefile};
use serde_json::Value;

use super::Attributes;

/// Maximum number of warnings about ignored lines in one response.
const MAX_WARNINGS: usize = 20;

/// Returns whether a request is for the ConfigMap with the Corefile.
pub(super) fn is_target(attributes: &Attributes<'_>) -> bool {
    attributes.target() == ("", "configmaps", "") && (attributes.namespace(), attributes.name) == CONFIG_MAP
}

/// Adds a `Warning` header for each problem of the Corefile.
pub(super) fn warn(attributes: &Attributes<'_>, config_map: &Value) {
    let Some(notes) = attributes.notes() else { return };
    let data = config_map["data"].as_object().into_iter().flatten();
    let data = data.filter_map(|(key, text)| Some((key.clone(), text.as_str()?.to_owned()))).collect();
    match Corefile::parse(&data) {
        Ok(file) => {
            file.warnings.iter().take(MAX_WARNINGS).for_each(|warning| notes.warn(warning.to_string()))
        }
        Err(problem) => notes.warn(format!("{problem}. Nodes keep their last valid DNS configuration")),
    }
}
