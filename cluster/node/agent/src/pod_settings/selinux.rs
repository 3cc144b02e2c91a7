//! The SELinux settings of a pod, and the node's condition about SELinux. Pure.

use api::accessors::Conditions;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, NodeCondition, NodeStatus, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use runtime::selinux::{REMEDY, Support};
use runtime::{Relabel, SeLinuxOptions};

use crate::pod::spec;

const CONDITION: &str = "SELinuxUnconfined";

/// Returns the options of a container. Its own replace those of the pod as a whole.
pub fn options(pod: &Pod, container: &Container) -> SeLinuxOptions {
    let own = container.security_context.as_ref().and_then(|context| context.se_linux_options.clone());
    let set = own
        .or_else(|| spec::spec(pod).security_context.as_ref()?.se_linux_options.clone())
        .unwrap_or_default();
    SeLinuxOptions {
        user: set.user.unwrap_or_default(),
        role: set.role.unwrap_or_default(),
        type_: set.type_.unwrap_or_default(),
        level: set.level.unwrap_or_default(),
    }
}

fn containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    spec::spec(pod).containers.iter().chain(spec::spec(pod).init_containers.iter().flatten())
}

/// Returns whether a container of the pod has options.
pub fn has_options(pod: &Pod) -> bool {
    containers(pod).any(|container| options(pod, container) != SeLinuxOptions::default())
}

/// Returns the level of the sandbox, which containers without a level get; empty if the pod sets none.
pub fn pod_level(pod: &Pod) -> String {
    let inheriting = Container::default();
    let first =
        containers(pod).map(|container| options(pod, container).level).find(|level| !level.is_empty());
    first.unwrap_or_else(|| options(pod, &inheriting).level)
}

/// Returns the label for a volume of `container`, or without a name for the files that all containers mount.
pub fn relabel(pod: &Pod, container: &Container, volume: Option<&str>) -> Relabel {
    let default = pod_level(pod);
    let level =
        |c: &Container| Some(options(pod, c).level).filter(|level| !level.is_empty() && *level != default);
    let mounts =
        |c: &Container| volume.is_none_or(|name| c.volume_mounts.iter().flatten().any(|m| m.name == name));
    let own = level(container);
    if containers(pod).any(|other| level(other) != own && mounts(other)) {
        Relabel::Shared
    } else {
        Relabel::Private
    }
}

/// Returns the node's condition. A node that never had SELinux has none.
pub fn condition(support: &Support, known: &NodeStatus, now: Timestamp) -> Option<NodeCondition> {
    let before = known.condition(CONDITION);
    let (status, reason, message) = match support {
        Support::Disabled if before.is_none() => return None,
        Support::Disabled => ("False", "SELinuxDisabled", "SELinux is not enabled".to_owned()),
        Support::Unconfined(why) => {
            ("True", "NoContainerPolicy", format!("containers are not confined: {why}. {REMEDY}"))
        }
        Support::Confined(types) => {
            ("False", "ContainerPolicyLoaded", format!("new pods run as {}", types.process_type()))
        }
    };
    let since = before
        .filter(|before| before.status == status)
        .and_then(|before| before.last_transition_time.clone());
    Some(NodeCondition {
        type_: CONDITION.to_owned(),
        status: status.to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message),
        last_heartbeat_time: Some(Time(now)),
        last_transition_time: since.or(Some(Time(now))),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn containers_with_different_levels_keep_their_common_volumes() {
        let mount = |name: &str| json!({"name": name, "mountPath": name});
        let pod: Pod = serde_json::from_value(json!({"spec": {
            "securityContext": {"seLinuxOptions": {"level": "s0:c1,c2", "type": "own_t"}},
            "containers": [
                {"name": "a", "volumeMounts": [mount("own"), mount("both")]},
                {"name": "b", "volumeMounts": [mount("both")], "securityContext": {"seLinuxOptions": {"level": "s0:c3"}}},
            ],
        }}))
        .unwrap();
        let all = &spec::spec(&pod).containers;
        assert_eq!(pod_level(&pod), "s0:c1,c2");
        assert_eq!(
            options(&pod, &all[1]),
            SeLinuxOptions { level: "s0:c3".into(), ..SeLinuxOptions::default() }
        );
        let labels = [Some("own"), Some("both"), None].map(|volume| relabel(&pod, &all[0], volume));
        assert_eq!(labels, [Relabel::Private, Relabel::Shared, Relabel::Shared]);
    }

    #[test]
    fn the_node_reports_a_missing_container_policy() {
        let (new, now) = (NodeStatus::default(), Timestamp::UNIX_EPOCH);
        assert_eq!(condition(&Support::Disabled, &new, now), None);
        let missing = condition(&Support::Unconfined("no type".into()), &new, now).unwrap();
        assert_eq!(missing.status, "True");
        let known = NodeStatus { conditions: Some(vec![missing]), ..new };
        assert_eq!(condition(&Support::Disabled, &known, now).unwrap().status, "False");
    }
}
