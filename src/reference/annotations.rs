//! `docs/reference/annotations.md`: the annotations that users set, from their table.

use super::page::{header, row};

const INTRODUCTION: &str = "# Annotations

These annotations select what Trireme adds to Kubernetes. A key that only resembles one of them gets a warning, and so does a misspelled choice such as `True`.
Trireme writes the other keys of the domain `trireme.io` itself: do not change them.

";

pub fn page() -> String {
    let mut page = INTRODUCTION.to_owned() + &header(&["annotation", "on", "values", "effect"]);
    for setting in api::annotations::SETTINGS {
        let link = format!("[`{}`](../{})", setting.key, setting.page);
        let values = match setting.choices {
            [] => setting.values.to_owned(),
            choices => format!("`{}`", choices.join("`, `")),
        };
        page += &row(&[&link, setting.objects, &values, setting.effect]);
    }
    page
}
