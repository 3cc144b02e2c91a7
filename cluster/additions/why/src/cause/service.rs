//! Services: addresses, selectors, ready pods, ports, endpoints.

use std::collections::BTreeSet;

use api::accessors::Conditions;
use api::json::{Value, json, members};
use api::well_known::{BUILT_IN_GATEWAY, SYSTEM_NAMESPACE};
use terminal::plural::counted;

use super::{deletion, labels, node, pod, policy, workload};
use crate::answer::{Answer, Check};
use crate::kinds::{DAEMON_SET, DEPLOYMENT, ENDPOINT_SLICE, NODE, POD, SERVICE};
use crate::object::{Name, Object, containers, items, selects, text};
use crate::snapshot::{Filter, Read, Snapshot};

/// Time in which a load balancer is expected to assign an address.
const ADDRESS_SECONDS: i64 = 120;

pub fn examine(snapshot: &Snapshot, service: &Object) -> Read<Answer> {
    // The proxies of a class go with its last Ingress. Each Ingress checks its own.
    if service["metadata"]["labels"][BUILT_IN_GATEWAY].is_string()
        && snapshot.get(DEPLOYMENT, service.namespace(), service.name())?.is_none()
    {
        return Ok(Answer::healthy(
            service,
            "keeps its address for the next Ingress",
            &["it is kept without proxies"],
        ));
    }
    examine_in_use(snapshot, service)
}

/// Examines a Service for clients inside and outside of the cluster.
pub fn examine_in_use(snapshot: &Snapshot, service: &Object) -> Read<Answer> {
    let outside = deletion::finalizers(snapshot, service).or_else(|| without_address(snapshot, service));
    let inside =
        examine_endpoints(snapshot, service).unwrap_or_else(|unread| Answer::unread(service, &unread));
    Ok(inside.and(outside))
}

/// Examines a Service for clients inside the cluster, which need no external address.
pub fn examine_endpoints(snapshot: &Snapshot, service: &Object) -> Read<Answer> {
    if service["spec"]["type"] == "ExternalName" {
        return alias(snapshot, service);
    }
    if members(service, "spec.selector").next().is_none() {
        return without_selector(snapshot, service);
    }
    let pods = selected_pods(snapshot, service)?;
    let ready = ready_pods(service, &pods);
    if ready.is_empty() {
        return match pod::first_held_up(snapshot, &pods)? {
            Some(answer) => Ok(answer.via(service)),
            None => without_pods(snapshot, service),
        };
    }
    let on_node =
        node::first_with_problem(snapshot, &ready).map(|found| found.map(|answer| answer.via(service)));
    let checks = [
        Ok(ports(service, &ready)),
        policy::of_service(snapshot, service, &ready),
        on_node,
        slices(snapshot, service),
        local_traffic(snapshot, service, &ready),
    ];
    let state = format!("has {}", counted(ready.len(), "ready pod", "ready pods"));
    let checked = ["ready pods that declare its ports", "its endpoints", "NetworkPolicies admit clients"];
    Ok(Answer::worst(service, checks).unwrap_or_else(|| Answer::healthy(service, state, &checked)))
}

/// Returns the pods of a Service that have not ended; none without a selector.
pub fn selected_pods<'s>(snapshot: &'s Snapshot, service: &Object) -> Read<Vec<&'s Object>> {
    if members(service, "spec.selector").next().is_none() {
        return Ok(Vec::new());
    }
    let mut pods = snapshot.select(POD, service.namespace(), Filter::Selector(&selector(service)))?;
    pods.retain(|pod| !pod.has_ended());
    Ok(pods)
}

/// Returns the pods that get the connections to a Service.
pub fn ready_pods<'a>(service: &Object, pods: &[&'a Object]) -> Vec<&'a Object> {
    let ready = Vec::from_iter(pods.iter().copied().filter(|pod| pod.is_true("Ready") && !pod.is_deleting()));
    let is_running = |pod: &&Object| pod["status"]["phase"] == "Running";
    match ready.is_empty() && service["spec"]["publishNotReadyAddresses"] == true {
        true => pods.iter().copied().filter(is_running).collect(),
        false => ready,
    }
}

fn selector(service: &Object) -> Value {
    json!({"matchLabels": service["spec"]["selector"]})
}

/// Names the workload that should have the pods, or the labels that come nearest to the selector.
fn without_pods(snapshot: &Snapshot, service: &Object) -> Read<Answer> {
    let mut workloads = labels::workloads(snapshot, service.namespace()).into_iter();
    if let Some((workload, _)) = workloads.find(|(_, labels)| selects(&selector(service), labels)) {
        let (state, help) = match workload.kind {
            DAEMON_SET => ("has no pod, because no node matches it", workload.kubectl("describe", "")),
            _ => ("is scaled to zero", workload.kubectl("scale", "--replicas=1")),
        };
        let answer = match workload::examine_state(snapshot, workload)? {
            answer if answer.is_healthy() && workload::counts(workload).0 == 0 => Answer::broken(
                workload,
                format!("{state}, so its Service has no endpoints"),
                format!("Give it pods: {help}"),
            ),
            answer if answer.is_healthy() => Answer::unknown(workload, "has no ready pod", "Ask again"),
            answer => answer,
        };
        return Ok(answer.via(service));
    }
    let cause = format!(
        "its selector {} matches no running pod",
        api::selector::format_map(&service["spec"]["selector"])
    );
    let help = format!("Compare it with the labels: {}", service.kubectl_nearby("get pods --show-labels"));
    Ok(labels::with_nearest(
        Answer::broken(service, cause, help),
        snapshot,
        service,
        &service["spec"]["selector"],
    ))
}

/// Checks that each pod declares each target port, or is probed on it.
fn ports(service: &Object, pods: &[&Object]) -> Option<Answer> {
    let edit = service.kubectl("edit", "");
    let check = |port: &Value| {
        let target = &port["targetPort"];
        if let Some(name) = target.as_str() {
            let help = format!("Use a number, or name the container's port: {edit}");
            let is_missing = pods.iter().all(|pod| policy::target_port(pod, port).is_none());
            return is_missing.then(|| {
                Answer::broken(service, format!("no ready pod has a port with the name {name}"), help)
            });
        }
        // The proxies of Ingresses and Gateways open their ports without a restart.
        let pod = pods
            .iter()
            .find(|pod| !pod["metadata"]["labels"][BUILT_IN_GATEWAY].is_string() && !has_port(pod, port))?;
        let doubt = format!(
            "{pod} declares no port {target}/{}, so it is not known to listen there",
            policy::protocol(port)
        );
        Some(Answer::unknown(
            service,
            doubt,
            format!("Add it to the ports of the container, or correct targetPort: {edit}"),
        ))
    };
    Answer::worst(service, items(&service["spec"]["ports"]).map(|port| Ok(check(port))))
}

fn has_port(pod: &Object, port: &Value) -> bool {
    let (target, protocol) = (&port["targetPort"], policy::protocol(port));
    containers(&pod["spec"]).any(|container| {
        let is_probed = ["httpGet", "tcpSocket", "grpc"]
            .iter()
            .any(|kind| container["readinessProbe"][*kind]["port"] == *target);
        let is_declared =
            |declared: &Value| declared["containerPort"] == *target && policy::protocol(declared) == protocol;
        (is_probed && protocol == "TCP") || items(&container["ports"]).any(is_declared)
    })
}

/// Checks that each node has a pod, if the Service leads only to those on the node of the client.
fn local_traffic(snapshot: &Snapshot, service: &Object, pods: &[&Object]) -> Check {
    if service["spec"]["internalTrafficPolicy"] != "Local" {
        return Ok(None);
    }
    let served = BTreeSet::from_iter(pods.iter().map(|pod| text(&pod["spec"]["nodeName"])));
    let help =
        format!("Run a pod on each node, or change internalTrafficPolicy: {}", service.kubectl("edit", ""));
    let node = snapshot.list(NODE, "")?.into_iter().find(|node| !served.contains(node.name()));
    Ok(node.map(|node| {
        Answer::unknown(
            service,
            format!("has the traffic policy Local, and no ready pod for clients on {node}"),
            help,
        )
    }))
}

/// Checks that the proxies know of the ready pods.
fn slices(snapshot: &Snapshot, service: &Object) -> Check {
    if service["metadata"]["labels"]["service.kubernetes.io/service-proxy-name"].is_string() {
        let help = format!("Check that proxy, or remove the label: {}", service.kubectl("edit", ""));
        return Ok(Some(Answer::unknown(
            service,
            "has a label that leaves it to another service proxy",
            help,
        )));
    }
    let help = "If this lasts, check that the controllers run: trireme why -A";
    Ok((ready_endpoints(snapshot, service)? == 0)
        .then(|| Answer::unknown(service, "has ready pods, but no endpoints yet", help)))
}

fn ready_endpoints(snapshot: &Snapshot, service: &Object) -> Read<usize> {
    let selector = json!({"matchLabels": {"kubernetes.io/service-name": service.name()}});
    let slices = snapshot.select(ENDPOINT_SLICE, service.namespace(), Filter::Selector(&selector))?;
    let endpoints = slices.iter().flat_map(|slice| items(&slice["endpoints"]));
    Ok(endpoints.filter(|endpoint| endpoint["conditions"]["ready"] != false).count())
}

fn without_address(snapshot: &Snapshot, service: &Object) -> Option<Answer> {
    let has_address = items(&service["status"]["loadBalancer"]["ingress"]).next().is_some();
    if service["spec"]["type"] != "LoadBalancer" || has_address {
        return None;
    }
    let condition = service.condition_with(api::well_known::ADDRESS_ASSIGNED_CONDITION, "False");
    let reason = condition.map_or("no load balancer has handled it", |condition| text(&condition["message"]));
    let help =
        "Check loadBalancerClass and loadBalancerIP, and the pool: trireme server --load-balancer-addresses";
    let is_new = condition.is_none() && snapshot.is_recent(service.changed_at(&["spec"]), ADDRESS_SECONDS);
    Some(Answer::broken(service, format!("has no external address: {reason}"), help).unless_transient(is_new))
}

fn without_selector(snapshot: &Snapshot, service: &Object) -> Read<Answer> {
    let is_dns = (service.namespace(), service.name()) == (SYSTEM_NAMESPACE, "kube-dns");
    let is_agent =
        |node: &&Object| node.is_true("Ready") && node.decoded().is_ok_and(rules::nodes::has_agent);
    Ok(match ready_endpoints(snapshot, service)? {
        // The verdict of each node has its trial of the DNS.
        0 if is_dns && snapshot.list(NODE, "")?.iter().any(is_agent) => {
            Answer::healthy(service, "is served by the agents of the nodes", &["its endpoints"])
        }
        0 if is_dns => Answer::unknown(
            service,
            "has no endpoints, and no agent serves it",
            "It needs a ready node: kubectl get nodes",
        ),
        0 => {
            let help =
                format!("Create an EndpointSlice, or: {}", service.kubectl("set selector", "KEY=VALUE"));
            Answer::broken(service, "has neither a selector nor ready endpoints", help)
        }
        count => {
            let state = format!("has {}", counted(count, "ready endpoint", "ready endpoints"));
            Answer::healthy(service, state, &["its endpoints"])
        }
    })
}

/// Follows an ExternalName to a Service of the cluster.
fn alias(snapshot: &Snapshot, service: &Object) -> Read<Answer> {
    let host = text(&service["spec"]["externalName"]);
    let unchecked = || {
        Answer::unknown(
            service,
            format!("is another name for {host}, which was not checked"),
            "Try it from a pod",
        )
    };
    let [name, namespace, "svc", ..] = Vec::from_iter(host.split('.'))[..] else { return Ok(unchecked()) };
    Ok(match snapshot.get(SERVICE, namespace, name)? {
        Some(target) if target["spec"]["type"] == "ExternalName" => unchecked(),
        Some(target) => match examine_endpoints(snapshot, target)? {
            answer if answer.is_healthy() => {
                Answer::healthy(service, format!("is another name for {host}"), &["its endpoints"])
            }
            answer => answer.via(service),
        },
        None => missing(service, namespace, name),
    })
}

/// Returns the answer for an object that leads to a Service that does not exist.
pub fn missing(user: &Object, namespace: &str, name: &str) -> Answer {
    let help = format!("Create it, or correct the name: {}", user.kubectl("edit", ""));
    Answer::broken(Name::new(SERVICE.name, namespace, name), "does not exist", help).via(user)
}
