//! `docs/reference/annotations.md`: the annotations that users set, from their table.

use super::page::{header, row};

const INTRODUCTION: &str = "# Annotations

These annotations select what Trireme adds to Kubernetes. The servers refuse an unknown value, a key that only resembles one of these, a label in
place of the annotation, and an annotation on a pod, workload, claim, volume, class or namespace where it has no effect. `true` and `false` have the [usual spellings](configuration.md#values).

An object that an earlier release has stored keeps its value. If that is unknown, the data is kept, backed up, moved and protected.
Trireme writes the other keys of the domain `trireme.io` itself: do not change them.

";

pub fn page() -> String {
    let mut page = INTRODUCTION.to_owned() + &header(&["annotation", "on", "values", "effect"]);
    for setting in api::annotations::SETTINGS {
        let link = format!("[`{}`](../{})", setting.key, setting.page);
        page += &row(&[&link, setting.objects, &setting.values.description(), setting.effect]);
    }
    page
}
