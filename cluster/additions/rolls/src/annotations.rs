//! Keeps the annotations and the label of rolls when a workload is replaced. Manifests do not have them, so `kubectl replace` would
//! change the pod template, and roll the workload.

use api::Resource;
use api::annotations::{CONFIGURATION_DIGESTS, ROLL_LABEL, ROLLED_FOR};
use api::json::{Value, ensure, get};

/// Paths of maps, with the key that is kept.
const KEPT: [(&str, &str); 3] = [
    ("metadata.annotations", CONFIGURATION_DIGESTS),
    ("spec.template.metadata.annotations", ROLLED_FOR),
    ("spec.template.metadata.labels", ROLL_LABEL),
];

pub fn register(config: &mut apiserver::Config) {
    config.extensions.kept_fields.push(keep);
}

/// Copies them from `old` to the body of a PUT that lacks them. A patch can remove them, as `kubectl rollout undo` does.
fn keep(resource: &Resource, old: &Value, new: &mut Value) {
    if resource.group != "apps"
        || !["Deployment", "StatefulSet", "DaemonSet"].contains(&resource.kind.as_str())
    {
        return;
    }
    for (path, name) in KEPT {
        let value = &get(old, path)[name];
        if value.is_string() && get(new, path)[name].is_null() {
            ensure(new, path).insert(name.to_owned(), value.clone());
        }
    }
}
