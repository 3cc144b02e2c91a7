//! Warnings about annotations and labels that resemble a setting of Trireme. A misspelled one would silently protect nothing.

use api::json::Value;
use api::json::{get, items, members};
use base::config_file::closest;

use crate::admission::Attributes;

const DOMAIN: &str = "trireme.io";
/// Keys that users set, without the domain.
const SETTINGS: &[&str] = &[
    "acme",
    "after-backup",
    "allow-external-name-from",
    "backup",
    "backup-hook-container",
    "backup-hook-timeout",
    "backup-max-pause",
    "before-backup",
    "restore-partial",
    "cron-time-zone",
    "delete-protection",
    "fence-by-default",
    "fence-by-toleration",
    "fencing",
    "keep-data",
    "move-on-drain",
    "replace-before-eviction",
    "roll-on-change",
    "shared-address",
    "volume-size",
    "wait-for-proxies",
];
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
    let Some(notes) = attributes.notes().filter(|_| attributes.subresource().is_empty()) else { return };
    // The limit bounds the work for an object with very many such keys.
    for key in keys(object).filter(|key| key.starts_with("trireme")).take(64) {
        if let Some(name) = intended(key)
            && attributes.old.is_none_or(|old| keys(old).all(|own| own != key))
        {
            notes.warn(format!("{key}: no effect: did you mean {DOMAIN}/{name}?"));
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
    let settings = || SETTINGS.iter().copied();
    if domain == DOMAIN && (settings().any(|own| own == name) || name == VOLUME_SPACE) {
        return None;
    }
    closest(domain, [DOMAIN]).and_then(|_| closest(name, settings()))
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
            ("trireme.example.org/backup", None),
        ] {
            assert_eq!(intended(key), expected, "{key}");
        }
    }
}
