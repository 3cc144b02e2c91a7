//! Announcement of the grace period to agents of release 0.3. They calculate when an isolated node stops its pods, so they
//! need a grace period that is longer than the default.

use super::options::{NodeMonitoring, SILENT_GRACE};
use k8s_openapi::api::core::v1::Node;
use rules::fencing::GRACE_PERIOD;
use serde_json::{Value, json};

/// Returns the patch that brings the node's annotation up to date; `None` if it is.
pub(super) fn grace_period_patch(node: &Node, options: &NodeMonitoring) -> Option<Value> {
    let found = node.metadata.annotations.as_ref().and_then(|all| all.get(GRACE_PERIOD));
    let grace = options.silent_grace();
    let is_longer = grace > SILENT_GRACE;
    let desired = is_longer.then(|| format!("{}ms", grace.as_millis()));
    (found != desired.as_ref()).then(|| json!({ "metadata": { "annotations": { GRACE_PERIOD: desired } } }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::object;
    use std::time::Duration;

    #[test]
    fn agents_get_a_grace_period_longer_than_the_default() {
        let patch = |value: Value| Some(json!({ "metadata": { "annotations": { GRACE_PERIOD: value } } }));
        for (found, seconds, expected) in [
            (json!({}), 5, None),
            (json!({}), 3, None),
            (json!({}), 40, patch(json!("40000ms"))),
            (json!({ GRACE_PERIOD: "40000ms" }), 40, None),
            (json!({ GRACE_PERIOD: "40000ms" }), 5, patch(Value::Null)),
        ] {
            let node: Node = object(json!({ "metadata": { "name": "n", "annotations": found } }));
            let monitor_grace_period = Some(Duration::from_secs(seconds));
            let options = NodeMonitoring { monitor_grace_period, ..NodeMonitoring::default() };
            assert_eq!(grace_period_patch(&node, &options), expected, "{found} {seconds}");
        }
    }
}
