//! Comparison of pod templates.

use api::json::Value;
use k8s_openapi::api::core::v1::PodTemplateSpec;

/// Returns whether both templates create the same pods. Stored objects have the defaults of the server version
/// that wrote them: a default missing in one of them makes no difference, so that an upgrade replaces no pods.
pub(crate) fn same_template(a: &PodTemplateSpec, b: &PodTemplateSpec) -> bool {
    a == b || with_defaults(a) == with_defaults(b)
}

fn with_defaults(template: &PodTemplateSpec) -> Value {
    let mut value = api::json::to_value(template).expect("a pod template is JSON");
    kinds::default_pod_template(&mut value);
    value
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::object;
    use serde_json::{Value, json};

    #[test]
    fn defaults_make_no_difference() {
        let template = |more: Value| -> PodTemplateSpec {
            let mut container = json!({ "name": "c", "image": "a:1" });
            container.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            object(
                json!({ "metadata": { "labels": { "app": "web" } }, "spec": { "containers": [container] } }),
            )
        };
        let bare = template(json!({}));
        for (more, same) in [
            (json!({}), true),
            (json!({ "imagePullPolicy": "IfNotPresent" }), true),
            (json!({ "terminationMessagePolicy": "File", "resources": {} }), true),
            (json!({ "imagePullPolicy": "Always" }), false),
            (json!({ "image": "a:2" }), false),
            (json!({ "env": [{ "name": "A", "value": "b" }] }), false),
        ] {
            assert_eq!(same_template(&bare, &template(more.clone())), same, "{more}");
        }
        let mut complete: PodTemplateSpec = object(with_defaults(&bare).into());
        assert!(same_template(&bare, &complete));
        complete.spec.as_mut().unwrap().termination_grace_period_seconds = Some(5);
        assert!(!same_template(&bare, &complete));
    }
}
