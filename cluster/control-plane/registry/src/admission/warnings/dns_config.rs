//! Warnings about the Corefile of the cluster DNS. It is never rejected: a CoreDNS of the user may read it, too.

use api::json::Value;
use api::well_known::SYSTEM_NAMESPACE;
use corefile::{CONFIG_MAPS, Corefile, Files, Problem};

use crate::admission::Attributes;

/// Maximum number of warnings about ignored lines in one response.
const MAX_WARNINGS: usize = 20;

/// Returns whether a request is for a ConfigMap with files of the cluster DNS.
pub(crate) fn is_target(attributes: &Attributes<'_>) -> bool {
    attributes.target() == ("", "configmaps", "")
        && attributes.namespace() == SYSTEM_NAMESPACE
        && CONFIG_MAPS.iter().any(|(name, _)| *name == attributes.name)
}

/// Adds a `Warning` header for each problem in the files of this ConfigMap. The user may be unable to read the other one.
pub(crate) fn warn(attributes: &Attributes<'_>, config_map: &Value) {
    let Some(notes) = attributes.notes() else { return };
    let mut own = Files::new();
    let mut all = Files::new();
    for (name, directory) in CONFIG_MAPS {
        if name == attributes.name {
            own = files(directory, config_map);
        } else if let Some(other) =
            attributes.view.get(&format!("/core/configmaps/{SYSTEM_NAMESPACE}/{name}"))
        {
            all = files(directory, &other.parse().unwrap_or_default());
        }
    }
    all.extend(own.clone());
    let is_own = |problem: &&Problem| own.contains_key(&problem.file);
    match Corefile::parse(&all) {
        Ok(file) => file
            .warnings
            .iter()
            .filter(is_own)
            .take(MAX_WARNINGS)
            .for_each(|warning| notes.warn(warning.to_string())),
        Err(problem) => {
            let place = format!("{} has an error in line {}", problem.file, problem.line);
            let problem = Some(&problem).filter(is_own).map_or(place, ToString::to_string);
            notes.warn(format!("{problem}. Nodes keep their last valid DNS configuration"));
        }
    }
}

fn files(directory: &str, config_map: &Value) -> Files {
    let texts = |field: &str| {
        config_map[field]
            .as_object()
            .into_iter()
            .flatten()
            .filter_map(|(key, text)| Some((key, text.as_str()?)))
    };
    let binary = texts("binaryData")
        .filter_map(|(key, text)| Some((key, api::formats::byte_string::decode(text).ok()?)));
    corefile::files_of(directory, texts("data").map(|(key, text)| (key, text.into())).chain(binary))
}
