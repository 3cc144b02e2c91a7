//! Warnings about annotations and labels that resemble a setting of Trireme. A misspelled one would silently protect nothing.

use api::annotations::SETTINGS;
use api::json::{Value, get, items, members};
use api::well_known::OWN_GROUP;
use base::config_file::closest;

use crate::admission::Attributes;

/// Key that nodes set, and that resembles `volume-size`.
const VOLUME_SPACE: &str = "volume-space";
/// Paths of the metadata of an object and of its templates.
pub const METADATA: [&str; 4] = [
    "metadata",
    "spec.template.metadata",
    "spec.jobTemplate.metadata",
    "spec.jobTemplate.spec.template.metadata",
];

/// Adds a `Warning` header for each misspelled key that the object has and `old` did not.
pub(crate) fn warn(attributes: &Attributes<'_>, object: &Value) {
    let (Some(notes), "") = (attributes.notes(), attributes.subresource()) else { return };
    // The limit bounds the work for an object with very many such keys.
    for key in keys(object).filter(|key| key.starts_with("trireme")).take(64) {
        if let Some(name) = intended(key)
            && attributes.old.is_none_or(|old| keys(old).all(|old_key| old_key != key))
        {
            notes.warn(format!("{key}: no effect: did you mean {OWN_GROUP}/{name}?"));
        }
    }
}

fn keys(object: &Value) -> impl Iterator<Item = &String> {
    let of_claims = items(object, "spec.volumeClaimTemplates").iter().map(|claim| get(claim, "metadata"));
    let all = METADATA.map(|path| get(object, path)).into_iter().chain(of_claims);
    all.flat_map(|metadata| members(metadata, "annotations").chain(members(metadata, "labels")))
        .map(|(key, _)| key)
}

/// Returns the setting of which `key` is a misspelling.
fn intended(key: &str) -> Option<&'static str> {
    let (domain, name) = key.split_once('/')?;
    let settings = || SETTINGS.iter().filter_map(|setting| Some(setting.key.split_once('/')?.1));
    if domain == OWN_GROUP && (settings().any(|setting| setting == name) || name == VOLUME_SPACE) {
        return None;
    }
    closest(domain, [OWN_GROUP]).and_then(|_| closest(name, settings()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_that_resemble_a_setting_are_reported() {
        for (key, expected) in [
            ("trireme.io/keep-date", Some("keep-data")),
            ("trireme.io/moveOnDrain", Some("move-on-drain")),
            ("trireme.com/fencing", Some("fencing")),
            ("trireme.io/keep-data", None),
            ("trireme.io/fences", None),
            ("trireme.io/volume-space", None),
            ("trireme.io/restored-claims", None),
            ("trireme.io/restore-grant", None),
            ("trireme.example.org/backup", None),
        ] {
            assert_eq!(intended(key), expected, "{key}");
        }
    }
}
