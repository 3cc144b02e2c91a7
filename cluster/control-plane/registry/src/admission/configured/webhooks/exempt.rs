//! Requests that an unavailable webhook must not block. If a webhook denies them, they are rejected like any other
//! request; but if it does not respond within two seconds, they continue without it.
//!
//! - Heartbeats wait less than half a second: leases of servers and nodes, and a node's own status. Without them the
//!   cluster would replace healthy pods.
//! - The namespace kube-system: it contains what is needed to restore a webhook.
//! - The servers themselves, their controllers and the scheduler, except when they create or change workloads: pods,
//!   and objects from which pods are created. There policy webhooks apply to them as to the users for whom they act.
//! - Nodes, for what they own: status and deletion of their pods, their own Node object, and events.
//!
//! The webhook's failure policy applies to all other requests. With `Ignore`, every request continues.

use crate::admission::Attributes;
use crate::webhook::Caller;
use crate::write::Operation;
use api::user::User;

/// User names of the servers and their controllers.
const SERVERS: [&str; 4] =
    ["system:apiserver", api::user::CONTROLLER_MANAGER, "system:kube-scheduler", "trireme:server"];

/// Request attributes that determine the exemption.
struct Case<'a> {
    user: &'a User,
    operation: Operation,
    group: &'a str,
    resource: &'a str,
    subresource: &'a str,
    namespace: &'a str,
    name: &'a str,
    exempts_system_namespace: bool,
}

/// Returns how long a request can wait for a webhook.
pub(super) fn caller(attributes: &Attributes<'_>) -> Caller {
    let (resource, skipped) = (attributes.resource(), attributes.handles.webhooks.skipped.as_ref());
    Case {
        user: attributes.write.user,
        operation: attributes.operation,
        group: &resource.group,
        resource: &resource.plural,
        subresource: attributes.subresource(),
        namespace: attributes.namespace(),
        name: attributes.name,
        exempts_system_namespace: skipped.is_none_or(|skipped| skipped.exempts_system_namespace()),
    }
    .caller()
}

impl Case<'_> {
    fn caller(&self) -> Caller {
        let is_server = SERVERS.contains(&self.user.name.as_str());
        let node = self.user.node();
        let is_lease = self.group == "coordination.k8s.io" && self.resource == "leases";
        let own_status = (self.group, self.resource, self.subresource) == ("", "nodes", "status")
            && node == Some(self.name);
        let own_lease = is_lease && node.is_some_and(|node| node == self.name);
        if own_status || own_lease || (is_server && is_lease) {
            return Caller::Heartbeat;
        }
        let exempt = (self.exempts_system_namespace && self.namespace == "kube-system")
            || (is_server && !self.changes_workloads())
            || node.is_some_and(|node| self.is_owned_by_node(node));
        if exempt { Caller::Exempt } else { Caller::Ordinary }
    }

    /// Returns whether the request creates or changes pods or objects from which pods are created.
    fn changes_workloads(&self) -> bool {
        let changes = matches!(self.operation, Operation::Create | Operation::Update);
        let core = ["pods", "podtemplates", "replicationcontrollers"].contains(&self.resource);
        let runs = matches!(self.group, "apps" | "batch") || (self.group.is_empty() && core);
        changes && runs && matches!(self.subresource, "" | "ephemeralcontainers" | "resize")
    }

    fn is_owned_by_node(&self, node: &str) -> bool {
        match (self.group, self.resource, self.subresource) {
            ("", "nodes", "") => self.name == node,
            ("", "pods", "status") => true,
            ("", "pods", "") => self.operation == Operation::Delete,
            ("" | "events.k8s.io", "events", "") | ("", "serviceaccounts", "token") => true,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_plane_requests_have_short_webhook_timeouts() {
        use Caller::{Exempt, Heartbeat, Ordinary};
        let server = User::new("system:kube-controller-manager", &[]);
        let node = User::new("system:node:n", &["system:nodes"]);
        let person = User::new("jane", &["system:masters"]);
        let impostor = User::new("system:node:n", &[]);
        let table = [
            (&server, "CREATE core pods a", Ordinary),
            (&server, "UPDATE apps replicasets a", Ordinary),
            (&server, "CREATE batch jobs a", Ordinary),
            (&server, "UPDATE apps replicasets/status a", Exempt),
            (&server, "CREATE core pods/binding a", Exempt),
            (&server, "DELETE core pods a", Exempt),
            (&server, "CREATE discovery.k8s.io endpointslices a", Exempt),
            (&server, "UPDATE coordination.k8s.io leases kube-system", Heartbeat),
            (&node, "UPDATE coordination.k8s.io leases kube-node-lease", Heartbeat),
            (&node, "UPDATE core nodes/status -", Heartbeat),
            (&node, "UPDATE core nodes -", Exempt),
            (&node, "UPDATE core pods/status a", Exempt),
            (&node, "CREATE core pods a", Ordinary),
            (&node, "CREATE core configmaps a", Ordinary),
            (&impostor, "UPDATE core nodes/status -", Ordinary),
            (&person, "CREATE core pods kube-system", Exempt),
            (&person, "CREATE core pods a", Ordinary),
            (&person, "UPDATE coordination.k8s.io leases a", Ordinary),
            (&person, "CREATE rbac.authorization.k8s.io roles a", Ordinary),
        ];
        for (user, text, expected) in table {
            let words: Vec<&str> = text.split(' ').collect();
            let (resource, subresource) = words[2].split_once('/').unwrap_or((words[2], ""));
            let case = Case {
                user,
                operation: match words[0] {
                    "CREATE" => Operation::Create,
                    "UPDATE" => Operation::Update,
                    _ => Operation::Delete,
                },
                group: if words[1] == "core" { "" } else { words[1] },
                resource,
                subresource,
                namespace: words[3].trim_matches('-'),
                name: "n",
                exempts_system_namespace: true,
            };
            assert_eq!(case.caller(), expected, "{} {text}", user.name);
        }
    }
}
