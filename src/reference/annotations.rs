//! `docs/reference/annotations.md`: the annotations that users set, from their table.

use super::page::{header, row};

const INTRODUCTION: &str = "# Annotations

These annotations select what Trireme adds to Kubernetes. A key that only resembles one of them gets a warning.
Trireme writes the other keys of the domain `trireme.io` itself: do not change them.

";

pub fn page() -> String {
    let mut page = INTRODUCTION.to_owned() + &header(&["annotation", "on", "values", "effect"]);
    for setting in api::annotations::SETTINGS {
        let link = format!("[`{}`](../{})", setting.key, setting.page);
        page += &row(&[&link, setting.objects, setting.values, setting.effect]);
    }
    page
}
