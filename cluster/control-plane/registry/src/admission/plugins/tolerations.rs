//! DefaultTolerationSeconds: how long a pod stays on a node that is not ready or unreachable.

use api::json::{Value, json};

/// Default tolerations of pods for nodes that are not ready or unreachable, in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DefaultTolerations {
    /// For the taint `node.kubernetes.io/not-ready` (`--default-not-ready-toleration-seconds`).
    pub not_ready_seconds: u32,
    /// For the taint `node.kubernetes.io/unreachable` (`--default-unreachable-toleration-seconds`).
    pub unreachable_seconds: u32,
}

impl Default for DefaultTolerations {
    fn default() -> Self {
        Self { not_ready_seconds: 300, unreachable_seconds: 300 }
    }
}

pub(crate) fn mutate(pod: &mut Value, defaults: DefaultTolerations) {
    let tolerations = &mut pod["spec"]["tolerations"];
    if !tolerations.is_array() {
        *tolerations = json!([]);
    }
    let Some(list) = tolerations.as_array_mut() else { return };
    for (taint, seconds) in [
        ("node.kubernetes.io/not-ready", defaults.not_ready_seconds),
        ("node.kubernetes.io/unreachable", defaults.unreachable_seconds),
    ] {
        let tolerated = list.iter().any(|t| {
            let key = t["key"].as_str().unwrap_or_default();
            let effect = t["effect"].as_str().unwrap_or_default();
            (key == taint || key.is_empty()) && matches!(effect, "" | "NoExecute")
        });
        if !tolerated {
            list.push(json!({
                "key": taint, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds,
            }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tolerations_of_the_pod_override_defaults() {
        let defaults = DefaultTolerations { not_ready_seconds: 7, unreachable_seconds: 300 };
        let own = |key: &str, effect: &str| json!({ "key": key, "operator": "Exists", "effect": effect });
        for (given, expected) in [
            (json!(null), vec![("node.kubernetes.io/not-ready", 7), ("node.kubernetes.io/unreachable", 300)]),
            (
                json!([own("node.kubernetes.io/unreachable", "NoExecute")]),
                vec![("node.kubernetes.io/not-ready", 7)],
            ),
            (
                json!([own("node.kubernetes.io/unreachable", "NoSchedule")]),
                vec![("node.kubernetes.io/not-ready", 7), ("node.kubernetes.io/unreachable", 300)],
            ),
            (json!([own("", "")]), vec![]),
        ] {
            let mut pod = json!({ "spec": { "tolerations": given } });
            mutate(&mut pod, defaults);
            let list = pod["spec"]["tolerations"].as_array().unwrap();
            let added = list.iter().filter(|t| t["tolerationSeconds"].is_number());
            let added: Vec<_> = added
                .map(|t| (t["key"].as_str().unwrap(), t["tolerationSeconds"].as_i64().unwrap()))
                .collect();
            assert_eq!(added, expected, "{given}");
        }
    }
}
