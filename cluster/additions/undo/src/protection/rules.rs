//! Protection of one object, and the users to whom it applies. Pure.

use api::User;
use api::annotations::DELETE_PROTECTION;
use api::json::{Value, items, text};
use api::meta::is_deleting;

pub(super) const VOLUMES: &str = "/core/persistentvolumes/";
pub(super) const PODS: &str = "/core/pods/";
const JOBS: &str = "/batch/jobs/";
/// Kinds whose controller copies the annotations of their owner to them.
const COPIES: [&str; 3] =
    ["/apps/replicasets/", "/apps/controllerrevisions/", "/discovery.k8s.io/endpointslices/"];
const COMPONENTS: [&str; 2] = [api::user::CONTROLLER_MANAGER, "system:kube-scheduler"];

/// Returns whether an object has the annotation that asks for protection.
pub(super) fn is_annotated(object: &Value) -> bool {
    object["metadata"]["annotations"][DELETE_PROTECTION]
        .as_str()
        .is_some_and(|value| !api::annotations::is_off(value))
}

/// Returns whether the object at a store key is protected. A deletion that has begun cannot be stopped.
pub fn is_protected(key: &str, object: &Value) -> bool {
    is_annotated(object) && !is_deleting(object) && !is_copy(key, object)
}

/// Returns whether `user` is a part of the cluster that deletes this object in its normal work. Refusing that would stop
/// rollouts, CronJobs, preemption and the replacement of the pods of failed nodes.
pub(super) fn is_routine(user: &User, key: &str, object: &Value) -> bool {
    let is_component = COMPONENTS.contains(&user.name.as_str()) || user.node().is_some();
    is_component
        && (key.starts_with(PODS)
            || (key.starts_with(JOBS) && has_controller(object))
            || is_copy(key, object))
}

/// Returns the reference to the claim whose deletion would delete this volume.
pub(super) fn reclaiming_claim<'o>(key: &str, object: &'o Value) -> Option<&'o Value> {
    let spec = key.starts_with(VOLUMES).then(|| &object["spec"])?;
    let is_reclaimed =
        spec["persistentVolumeReclaimPolicy"] == "Delete" && spec["claimRef"]["uid"].is_string();
    is_reclaimed.then(|| &spec["claimRef"])
}

/// Returns the store key of the claim in a volume's `claimRef`.
pub(super) fn claim_key(reference: &Value) -> String {
    format!("/core/persistentvolumeclaims/{}/{}", text(reference, "namespace"), text(reference, "name"))
}

/// Returns whether a volume and a claim refer to each other. A tenant can write any volume's name into a claim.
pub(super) fn is_bound(volume: &Value, claim: &Value) -> bool {
    text(volume, "spec.claimRef.uid") == text(claim, "metadata.uid")
        && text(claim, "spec.volumeName") == text(volume, "metadata.name")
}

pub(super) fn owners(object: &Value) -> &[Value] {
    items(object, "metadata.ownerReferences")
}

fn is_copy(key: &str, object: &Value) -> bool {
    COPIES.iter().any(|prefix| key.starts_with(prefix)) && has_controller(object)
}

fn has_controller(object: &Value) -> bool {
    owners(object).iter().any(|owner| owner["controller"].as_bool() == Some(true))
}

/// Parts of an object's store key.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyParts<'k> {
    /// Empty for the core group.
    pub group: &'k str,
    pub plural: &'k str,
    /// Empty for cluster-scoped objects.
    pub namespace: &'k str,
    pub name: &'k str,
}

impl<'k> KeyParts<'k> {
    pub fn parse(key: &'k str) -> Self {
        let mut parts = key.splitn(4, '/').skip(1);
        let [group, plural, rest] = [(); 3].map(|()| parts.next().unwrap_or_default());
        let (namespace, name) = rest.split_once('/').unwrap_or(("", rest));
        Self { group: if group == "core" { "" } else { group }, plural, namespace, name }
    }

    /// Returns the resource as kubectl and CustomResourceDefinitions name it.
    pub fn resource(&self) -> String {
        if self.group.is_empty() { self.plural.to_owned() } else { format!("{}.{}", self.plural, self.group) }
    }

    /// Returns the command that lifts the protection. A name may contain characters that a shell would interpret.
    pub fn lifting_command(&self) -> String {
        let mut object = format!("{}/{}", self.resource(), self.name);
        if !self.name.chars().all(|c| c.is_ascii_alphanumeric() || "-.:_".contains(c)) {
            object = format!("'{}'", object.replace('\'', r"'\''"));
        }
        let scope = if self.namespace.is_empty() { String::new() } else { format!(" -n {}", self.namespace) };
        format!("kubectl annotate{scope} {object} {DELETE_PROTECTION}-")
    }
}

#[cfg(test)]
mod tests {
    use api::json::json;

    use super::*;

    #[test]
    fn protection_and_routine_deletions() {
        let controllers = User::new(COMPONENTS[0], &[]);
        let node = User::new("system:node:n", &["system:nodes"]);
        for (key, value, has_controller, protected, routine) in [
            ("/core/configmaps/n/a", "true", true, true, false),
            ("/core/configmaps/n/a", "", false, true, false),
            ("/core/configmaps/n/a", "false", false, false, false),
            ("/core/configmaps/n/a", "False", false, false, false),
            ("/core/configmaps/n/a", "flase", false, true, false),
            ("/core/pods/n/a", "true", false, true, true),
            ("/batch/jobs/n/a", "true", false, true, false),
            ("/batch/jobs/n/a", "true", true, true, true),
            ("/apps/replicasets/n/a", "true", false, true, false),
            ("/apps/replicasets/n/a", "true", true, false, true),
        ] {
            let mut object = json!({"metadata": {"ownerReferences": [{"controller": has_controller}]}});
            object["metadata"]["annotations"][DELETE_PROTECTION] = value.into();
            assert_eq!(is_protected(key, &object), protected, "{key} {value} {has_controller}");
            let found =
                [&controllers, &node, &User::new("ann", &[])].map(|user| is_routine(user, key, &object));
            assert_eq!(found, [routine, routine, false], "{key} {has_controller}");
            object["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
            assert!(!is_protected(key, &object));
        }
    }

    #[test]
    fn commands_can_be_pasted_into_a_shell() {
        for (key, expected) in [
            ("/core/namespaces/shop", "namespaces/shop"),
            ("/apps/deployments/shop/web", "-n shop deployments.apps/web"),
            ("/g.io/roles/shop/a';b", r"-n shop 'roles.g.io/a'\'';b'"),
        ] {
            let command = KeyParts::parse(key).lifting_command();
            assert_eq!(command, format!("kubectl annotate {expected} trireme.io/delete-protection-"));
        }
    }
}
