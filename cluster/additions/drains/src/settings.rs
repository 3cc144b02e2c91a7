//! Selects the pods of Deployments whose eviction first starts a replacement.

use api::annotations::REPLACE_BEFORE_EVICTION;
use api::json::{Value, flag, get, has, items, text, texts};
use api::meta;

/// Returns the narrowest setting, or the problem with it. `by_default`: the setting of the cluster.
pub fn is_enabled(deployment: &Value, namespace: &Value, by_default: bool) -> Result<bool, String> {
    for (kind, object) in [("Deployment", deployment), ("namespace", namespace)] {
        if let Some(value) = object["metadata"]["annotations"][REPLACE_BEFORE_EVICTION].as_str() {
            return api::formats::settings::switch(value).map_err(|_| {
                format!("the annotation {REPLACE_BEFORE_EVICTION} of its {kind} must be true or false, not {value:?}")
            });
        }
    }
    Ok(by_default)
}

/// Returns the reason why no second copy of the pod may run. `claims`: those of the pod's volumes.
pub fn exclusion(deployment: &Value, pod: &Value, claims: &[Value]) -> Option<String> {
    if text(deployment, "spec.strategy.type") == "Recreate" {
        return Some("its Deployment has the strategy Recreate".to_owned());
    }
    let surge = get(deployment, "spec.strategy.rollingUpdate.maxSurge");
    if surge.as_i64() == Some(0) || *surge == "0%" {
        return Some("its Deployment has maxSurge 0".to_owned());
    }
    let is_writable_disk = |volume: &Value| has(volume, "iscsi") && !flag(volume, "iscsi.readOnly");
    if items(pod, "spec.volumes").iter().any(is_writable_disk) {
        return Some("it writes to an iSCSI volume".to_owned());
    }
    claims.iter().find_map(|claim| {
        let mode = texts(claim, "spec.accessModes").find(|mode| mode.starts_with("ReadWriteOnce"))?;
        Some(format!("its claim {} is {mode}", meta::name(claim)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::json::json;

    #[test]
    fn the_narrowest_setting_applies() {
        let object = |value: Option<&str>| {
            let mut object = json!({});
            object["metadata"]["annotations"][REPLACE_BEFORE_EVICTION] = json!(value);
            object
        };
        for (deployment, namespace, cluster, expected) in [
            (None, None, false, Some(false)),
            (None, None, true, Some(true)),
            (None, Some("false"), true, Some(false)),
            (None, Some("true"), false, Some(true)),
            (Some("false"), Some("true"), true, Some(false)),
            (Some("true"), Some("false"), false, Some(true)),
            (Some("Yes"), None, false, Some(true)),
            (Some("always"), None, true, None),
        ] {
            let found = is_enabled(&object(deployment), &object(namespace), cluster);
            assert_eq!(found.ok(), expected, "{deployment:?} {namespace:?} {cluster}");
        }
    }
}
