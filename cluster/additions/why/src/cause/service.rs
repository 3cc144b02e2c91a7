//! Services: addresses, selectors, ready pods, ports, NetworkPolicies.

use anyhow::Result;
use api::accessors::Conditions;
use api::json::Value;
use kube::api::ListParams;

use super::answer::Answer;
use super::node::first_with_failed_trial;
use super::objects::{ENDPOINT_SLICE, NETWORK_POLICY, Object, Objects, POD, items, text};
use super::workload::first_held_up;
use terminal::plural::counted;

pub fn examine(objects: &Objects, service: &Object) -> Result<Answer> {
    if let Some(answer) = Answer::for_finalizers(service).or_else(|| without_address(service)) {
        return Ok(answer);
    }
    examine_endpoints(objects, service)
}

/// Examines a Service for clients inside the cluster, which need no external address.
pub fn examine_endpoints(objects: &Objects, service: &Object) -> Result<Answer> {
    let spec = &service["spec"];
    if spec["type"] == "ExternalName" {
        return Ok(Answer::fine(service, format!("is another name for {}", text(&spec["externalName"]))));
    }
    if spec["selector"].as_object().is_none_or(|labels| labels.is_empty()) {
        return without_selector(objects, service);
    }
    let selector = api::selector::format_map(&spec["selector"]);
    let mut pods = objects.list(POD, service.namespace(), &ListParams::default().labels(&selector))?;
    pods.retain(|pod| !pod.has_ended());
    if pods.is_empty() {
        let help =
            format!("Compare it with the labels: {}", service.kubectl_nearby("get pods --show-labels"));
        return Ok(Answer::held_up(service, format!("its selector {selector} matches no running pod"), help));
    }
    let is_ready = |pod: &&Object| {
        pod.condition_with("Ready", "True").is_some() || spec["publishNotReadyAddresses"] == true
    };
    let ready: Vec<_> = pods.iter().filter(is_ready).collect();
    if ready.is_empty()
        && let Some(answer) = first_held_up(objects, &pods)?
    {
        return Ok(answer.via(service));
    }
    let mut targets = items(&spec["ports"]).filter_map(|port| port["targetPort"].as_str());
    if let Some(name) = targets.find(|name| !ready.iter().any(|pod| has_port(pod, name))) {
        let help = format!("Use a number, or name the container's port: {}", service.kubectl("edit", ""));
        return Ok(Answer::held_up(service, format!("no ready pod has a port with the name {name}"), help));
    }
    let state = format!("has {}", counted(ready.len(), "ready pod", "ready pods"));
    let own = match isolation(objects, service, &ready)? {
        Isolation::Open => Answer::fine(service, state),
        Isolation::Partial(names) => Answer::fine(
            service,
            format!("{state}, for the clients that these NetworkPolicies allow: {names}"),
        ),
        Isolation::Complete(policy) => {
            let help = format!(
                "Add a policy with an ingress rule for the clients: {}",
                policy.kubectl("describe", "")
            );
            Answer::held_up(&policy, "denies all connections to the pods of the Service", help).via(service)
        }
    };
    Ok(match first_with_failed_trial(objects, &pods)? {
        Some(problem) => own.and(problem.via(service)),
        None => own,
    })
}

fn without_address(service: &Object) -> Option<Answer> {
    let has_address = items(&service["status"]["loadBalancer"]["ingress"]).next().is_some();
    if service["spec"]["type"] != "LoadBalancer" || has_address {
        return None;
    }
    let condition = service.condition_with(api::well_known::ADDRESS_ASSIGNED_CONDITION, "False");
    let reason = condition.map_or("no load balancer has handled it", |condition| text(&condition["message"]));
    let help =
        "Check loadBalancerClass and loadBalancerIP, and the pool: trireme server --load-balancer-addresses";
    Some(Answer::held_up(service, format!("has no external address: {reason}"), help))
}

fn without_selector(objects: &Objects, service: &Object) -> Result<Answer> {
    let params = ListParams::default().labels(&format!("kubernetes.io/service-name={}", service.name()));
    let slices = objects.list(ENDPOINT_SLICE, service.namespace(), &params)?;
    let endpoints = slices.iter().flat_map(|slice| items(&slice["endpoints"]));
    Ok(match endpoints.filter(|endpoint| endpoint["conditions"]["ready"] != false).count() {
        0 => {
            let help =
                format!("Create an EndpointSlice, or: {}", service.kubectl("set selector", "KEY=VALUE"));
            Answer::held_up(service, "has neither a selector nor ready endpoints", help)
        }
        count => {
            Answer::fine(service, format!("has {}", counted(count, "ready endpoint", "ready endpoints")))
        }
    })
}

fn has_port(pod: &Object, name: &str) -> bool {
    let containers = items(&pod["spec"]["containers"]).chain(items(&pod["spec"]["initContainers"]));
    containers.flat_map(|container| items(&container["ports"])).any(|port| port["name"] == name)
}

enum Isolation {
    Open,
    /// With the names of the policies.
    Partial(String),
    /// Policies without any ingress rule select all pods; this is the first.
    Complete(Object),
}

fn isolation(objects: &Objects, service: &Object, pods: &[&Object]) -> Result<Isolation> {
    let selects = |policy: &Object, pod: &Object| {
        pod["spec"]["hostNetwork"] != true && pod.matches(&policy["spec"]["podSelector"])
    };
    let is_for_ingress = |spec: &Value| items(&spec["policyTypes"]).any(|kind| kind == "Ingress");
    let mut policies = objects.list(NETWORK_POLICY, service.namespace(), &ListParams::default())?;
    policies.retain(|policy| is_for_ingress(&policy["spec"]) && pods.iter().any(|pod| selects(policy, pod)));
    if policies.is_empty() {
        return Ok(Isolation::Open);
    }
    let has_rules = policies.iter().any(|policy| items(&policy["spec"]["ingress"]).next().is_some());
    let selects_all = pods.iter().all(|pod| policies.iter().any(|policy| selects(policy, pod)));
    Ok(match selects_all && !has_rules {
        true => Isolation::Complete(policies.swap_remove(0)),
        false => Isolation::Partial(policies.iter().map(Object::name).collect::<Vec<_>>().join(", ")),
    })
}
