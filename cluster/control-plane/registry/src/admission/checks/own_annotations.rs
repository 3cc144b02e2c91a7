//! Warnings about misspelled keys and values of Trireme's settings. Such a setting would silently protect nothing, or erase data.

use api::annotations::{KEEP_DATA, SETTINGS};
use api::json::{Value, get, items, members};
use api::well_known::OWN_GROUP;
use base::config_file::closest;

use crate::admission::Attributes;

/// Key that nodes set, and that resembles `volume-size`.
const VOLUME_SPACE: &str = "volume-space";
/// Beginning of the values of `keep-data` that a controller passes on to a volume.
const INHERITED: &str = "false-by-";
/// Paths of the metadata of an object and of its templates.
pub const METADATA: [&str; 4] = [
    "metadata",
    "spec.template.metadata",
    "spec.jobTemplate.metadata",
    "spec.jobTemplate.spec.template.metadata",
];

/// Adds a `Warning` header for each misspelling that the object has and `old` did not.
pub(crate) fn warn(attributes: &Attributes<'_>, object: &Value) {
    let (Some(notes), "") = (attributes.notes(), attributes.subresource()) else { return };
    // The limit bounds the work for an object with very many such keys.
    for key in keys(object).filter(|key| key.starts_with("trireme")).take(64) {
        if let Some(name) = intended(key)
            && attributes.old.is_none_or(|old| keys(old).all(|old_key| old_key != key))
        {
            notes.warn(format!("{key}: no effect: did you mean {OWN_GROUP}/{name}?"));
        }
        if let Some(choices) = missed_choices(key, object, attributes.old) {
            notes.warn(format!("{key}: unknown value: write exactly one of {}", choices.join(", ")));
        }
    }
}

fn all_metadata(object: &Value) -> impl Iterator<Item = &Value> {
    let of_claims = items(object, "spec.volumeClaimTemplates").iter().map(|claim| get(claim, "metadata"));
    METADATA.map(|path| get(object, path)).into_iter().chain(of_claims)
}

fn keys(object: &Value) -> impl Iterator<Item = &String> {
    all_metadata(object)
        .flat_map(|metadata| members(metadata, "annotations").chain(members(metadata, "labels")))
        .map(|(key, _)| key)
}

fn values<'o>(object: &'o Value, key: &'o str) -> impl Iterator<Item = &'o str> {
    all_metadata(object).filter_map(move |metadata| get(metadata, "annotations").get(key)?.as_str())
}

/// Returns the known values of the annotation `key`, if the object has another one that `old` did not have.
fn missed_choices(key: &str, object: &Value, old: Option<&Value>) -> Option<&'static [&'static str]> {
    let choices = SETTINGS.iter().find(|setting| setting.key == key && !setting.choices.is_empty())?.choices;
    let is_known =
        |value: &str| choices.contains(&value) || (key == KEEP_DATA && value.starts_with(INHERITED));
    let unknown = values(object, key).find(|value| !is_known(value))?;
    old.is_none_or(|old| values(old, key).all(|value| value != unknown)).then_some(choices)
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

    #[test]
    fn only_new_unknown_values_of_annotations_are_reported() {
        const OWN: &str = r#"{"metadata": {"annotations": ENTRY}}"#;
        const LABEL: &str = r#"{"metadata": {"labels": ENTRY}}"#;
        const CLAIM: &str = r#"{"spec": {"volumeClaimTemplates": [{"metadata": {"annotations": ENTRY}}]}}"#;
        for (place, name, value, old, is_reported) in [
            (OWN, "keep-data", "True", None, true),
            (OWN, "keep-data", "True", Some("true"), true),
            (OWN, "keep-data", "True", Some("True"), false),
            (OWN, "keep-data", "false", None, false),
            (OWN, "keep-data", "false-by-claim", None, false),
            (OWN, "backup", "false-by-claim", None, true),
            (OWN, "backup", "live", None, false),
            (CLAIM, "backup", "off", None, true),
            (OWN, "shared-address", "any text", None, false),
            (LABEL, "acme", "an-issuer", None, false),
        ] {
            let key = format!("trireme.io/{name}");
            let object = |value: &str| {
                let text = place.replace("ENTRY", &format!("{{{key:?}: {value:?}}}"));
                api::json::parse(text.as_bytes()).unwrap()
            };
            let found = missed_choices(&key, &object(value), old.map(object).as_ref());
            assert_eq!(found.is_some(), is_reported, "{place}: {key}={value}, before {old:?}");
        }
    }
}
