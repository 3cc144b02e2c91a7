//! NetworkPolicies: whether the clients that they name may reach a Service, and whether a proxy may reach its backends.

use std::net::SocketAddr;

use api::json::{Value, members};
use network::Protocol;
use network::trace::{Objects, Ruling, addresses, dns_ruling, trace};

use super::{cilium, labels};
use crate::answer::{Answer, Check};
use crate::kinds::{CRON_JOB, NAMESPACE, NETWORK_POLICY, POD};
use crate::object::{Name, Object, containers, items, selects, text};
use crate::snapshot::{Filter, Read, Snapshot, Unread};

/// Returns the protocol of the port of a Service, container or policy.
pub fn protocol(port: &Value) -> &str {
    port["protocol"].as_str().unwrap_or("TCP")
}

/// Returns the number that the port of a Service has in a pod.
pub fn target_port(pod: &Object, port: &Value) -> Option<i64> {
    number_in(pod, &port["targetPort"], protocol(port))
}

fn number_in(pod: &Object, name_or_number: &Value, wanted: &str) -> Option<i64> {
    let mut declared = containers(&pod["spec"]).flat_map(|container| items(&container["ports"]));
    let by_name = || {
        declared.find(|port| port["name"] == *name_or_number && protocol(port) == wanted)?["containerPort"]
            .as_i64()
    };
    name_or_number.as_i64().or_else(by_name)
}

/// Checks that each port of a Service is open on one of its pods, and that the clients which the policies name exist.
pub fn of_service(snapshot: &Snapshot, service: &Object, pods: &[&Object]) -> Check {
    let mut policies = snapshot.list(NETWORK_POLICY, service.namespace())?;
    policies.retain(|policy| items(&policy["spec"]["policyTypes"]).any(|kind| kind == "Ingress"));
    let isolating = |pod: &Object| {
        let applies = |policy: &&Object| {
            pod["spec"]["hostNetwork"] != true && pod.matches(&policy["spec"]["podSelector"])
        };
        Vec::from_iter(policies.iter().copied().filter(applies))
    };
    let is_open = |port: &Value, pod: &Object| {
        let applied = isolating(pod);
        applied.is_empty()
            || applied
                .iter()
                .flat_map(|policy| items(&policy["spec"]["ingress"]))
                .any(|rule| covers(rule, pod, port))
    };
    let Some(&pod) = pods.first() else { return Ok(None) };
    if let Some(answer) = cilium::policy_for(snapshot, pod, "ingress")? {
        return Ok(Some(answer.via(service)));
    }
    let ports = Vec::from_iter(items(&service["spec"]["ports"]));
    let closed = Vec::from_iter(ports.iter().filter(|port| !pods.iter().any(|pod| is_open(port, pod))));
    let applied = isolating(pod);
    if let (Some(port), Some(&policy)) = (closed.first(), applied.first()) {
        let help = format!("Add an ingress rule for the clients: {}", policy.kubectl("describe", ""));
        let target = format!("the port {} of {service}", port["port"]);
        let answer = Answer::broken(
            policy,
            format!("denies all connections to {target}{}", with_others(&applied)),
            help,
        );
        let answer = with_idle_policies(answer, snapshot, service.namespace());
        return Ok(Some(answer.unless_transient(closed.len() < ports.len()).via(service)));
    }
    if let Some(answer) = with_closed_dns(service, &applied) {
        return Ok(Some(answer.via(service)));
    }
    let mut checks = Vec::new();
    for (policy, rule) in applied
        .into_iter()
        .flat_map(|policy| items(&policy["spec"]["ingress"]).map(move |rule| (policy, rule)))
    {
        let Some(port) = ports.iter().find(|port| covers(rule, pod, port)) else { continue };
        checks.extend(items(&rule["from"]).map(|peer| {
            Ok(match peer_of(snapshot, policy, peer)? {
                Peer::Missing(answer) => Some(*answer),
                // The rule may be wider than the needs of this pod.
                Peer::Pod(client) => of_connection(snapshot, client, (service, port), pod)?
                    .map(|answer| answer.unless_transient(true)),
                Peer::Other => None,
            })
        }));
    }
    Ok(Answer::worst(
        service,
        checks.into_iter().map(|check: Check| Ok(check?.map(|answer| answer.via(service)))),
    ))
}

/// Every pod is a client of the cluster DNS, so one of the policies that isolate it must admit all namespaces.
fn with_closed_dns(service: &Object, applied: &[&Object]) -> Option<Answer> {
    let is_any = |selector: &Value| selector.as_object().is_none_or(|fields| fields.is_empty());
    let has_all_pods = |peer: &Value| {
        let namespaces = &peer["namespaceSelector"];
        !namespaces.is_null() && is_any(namespaces) && is_any(&peer["podSelector"])
    };
    let mut rules = applied.iter().flat_map(|policy| items(&policy["spec"]["ingress"]));
    let is_open =
        rules.any(|rule| items(&rule["from"]).next().is_none() || items(&rule["from"]).any(has_all_pods));
    let is_dns = (service.namespace(), service.name()) == (api::well_known::SYSTEM_NAMESPACE, "kube-dns");
    let policy = *applied.first()?;
    let help = format!("Admit port 53 from `namespaceSelector: {{}}`: {}", policy.kubectl("edit", ""));
    (is_dns && !is_open).then(|| Answer::unknown(policy, "admits only some clients to the cluster DNS", help))
}

/// Checks that the destinations which the policies of a pod name exist, and that it can resolve their names.
pub fn of_client(snapshot: &Snapshot, workload: &Object, pod: &Object) -> Check {
    if let Some(answer) = cilium::policy_for(snapshot, pod, "egress")? {
        return Ok(Some(answer.via(workload)));
    }
    let mut policies = snapshot.list(NETWORK_POLICY, pod.namespace())?;
    policies.retain(|policy| {
        items(&policy["spec"]["policyTypes"]).any(|kind| kind == "Egress")
            && pod.matches(&policy["spec"]["podSelector"])
    });
    let rules = Vec::from_iter(
        policies.iter().flat_map(|policy| items(&policy["spec"]["egress"]).map(move |rule| (*policy, rule))),
    );
    let Some(&(first, _)) = rules.first() else { return Ok(None) };
    // The built-in DNS has no pods.
    let is_for_dns = |rule: &Value| items(&rule["ports"]).any(|port| port["port"] == 53);
    for (policy, rule) in rules.into_iter().filter(|(_, rule)| !is_for_dns(rule)) {
        for peer in
            items(&rule["to"]).filter(|peer| peer["podSelector"]["matchLabels"]["k8s-app"] != "kube-dns")
        {
            if let Peer::Missing(answer) = peer_of(snapshot, policy, peer)? {
                return Ok(Some(answer.via(workload)));
            }
        }
    }
    let objects = typed(snapshot, &[pod])?;
    let ruling = objects.iter().find_map(|objects| dns_ruling(objects, objects.pods.first()?, Protocol::Udp));
    let uses_dns = !matches!(pod["spec"]["dnsPolicy"].as_str(), Some("Default" | "None"));
    let doubt = format!("denies the DNS queries of its pods{}", with_others(&policies));
    let help = format!("Allow port 53 of UDP and TCP: {}", first.kubectl("edit", ""));
    let is_denied = uses_dns && ruling.is_some_and(|ruling| !ruling.allows());
    Ok(is_denied.then(|| Answer::unknown(policies[0], doubt, help).via(workload)))
}

/// Names the policies that apply beside the first.
fn with_others(policies: &[impl std::fmt::Display]) -> String {
    let others = Vec::from_iter(policies.iter().skip(1).map(ToString::to_string));
    if others.is_empty() {
        String::new()
    } else {
        format!(", and no rule of {} allows them", others.join(", "))
    }
}

/// Returns whether a rule applies to the port of a Service.
fn covers(rule: &Value, pod: &Object, port: &Value) -> bool {
    let target = target_port(pod, port);
    let matches = |allowed: &Value| {
        let first = number_in(pod, &allowed["port"], protocol(allowed));
        let is_in_range =
            first.is_some() && (first..=allowed["endPort"].as_i64().or(first)).contains(&target);
        protocol(allowed) == protocol(port) && (allowed["port"].is_null() || is_in_range)
    };
    items(&rule["ports"]).next().is_none() || items(&rule["ports"]).any(matches)
}

/// The resolved peer of a NetworkPolicy rule.
enum Peer<'s> {
    /// One of the pods with its labels.
    Pod(&'s Object),
    /// Addresses, whole namespaces, or the pods of a CronJob or an operator.
    Other,
    /// A misspelled label locks out the real pods.
    Missing(Box<Answer>),
}

fn peer_of<'s>(snapshot: &'s Snapshot, policy: &Object, peer: &Value) -> Read<Peer<'s>> {
    let namespaces = match &peer["namespaceSelector"] {
        Value::Null => vec![policy.namespace()],
        selector => snapshot
            .select(NAMESPACE, "", Filter::Selector(selector))?
            .into_iter()
            .map(Object::name)
            .collect(),
    };
    let selector = &peer["podSelector"];
    if selector.as_object().is_none_or(|fields| fields.is_empty()) && !namespaces.is_empty() {
        return Ok(Peer::Other);
    }
    if !namespaces.is_empty() {
        let scope = if let [only] = namespaces[..] { only } else { "" };
        let is_near = |object: &&Object| namespaces.contains(&object.namespace());
        let pods = snapshot.select(POD, scope, Filter::Selector(selector))?.into_iter().filter(is_near);
        if let Some(pod) = pods.min_by_key(|pod| pod.has_ended() || pod.is_deleting()) {
            return Ok(Peer::Pod(pod));
        }
        let is_peer = |job: &Object| {
            selects(selector, &job["spec"]["jobTemplate"]["spec"]["template"]["metadata"]["labels"])
        };
        if snapshot.list(CRON_JOB, scope)?.into_iter().filter(is_near).any(is_peer) {
            return Ok(Peer::Other);
        }
        if peer["namespaceSelector"].is_null() && has_label_of_operator(snapshot, selector)? {
            return Ok(Peer::Other);
        }
    }
    let help = format!("Correct the labels, or remove that peer: {}", policy.kubectl("edit", ""));
    let answer = Answer::unknown(policy, format!("has a peer that matches no pod: {peer}"), help);
    let with_hint =
        if namespaces.contains(&policy.namespace()) { labels::with_candidates } else { labels::with_nearest };
    Ok(Peer::Missing(with_hint(answer, snapshot, policy, &selector["matchLabels"]).into()))
}

/// Returns whether a selector has a label in the domain of an installed API, such as `longhorn.io/component`. Operators create such
/// pods on demand.
fn has_label_of_operator(snapshot: &Snapshot, selector: &Value) -> Read<bool> {
    let in_expressions = items(&selector["matchExpressions"]).map(|term| text(&term["key"]));
    let keys = members(selector, "matchLabels").map(|(key, _)| key.as_str()).chain(in_expressions);
    let is_built_in =
        |domain: &str| ["kubernetes.io", "k8s.io", "trireme.io"].iter().any(|end| domain.ends_with(end));
    for (domain, _) in keys.filter_map(|key| key.split_once('/')) {
        if !is_built_in(domain) && snapshot.document(format!("/apis/{domain}"))?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns pods with their namespaces and policies; `None` if there is no policy.
fn typed(snapshot: &Snapshot, pods: &[&Object]) -> Read<Option<Objects>> {
    let mut names = Vec::from_iter(pods.iter().map(|pod| pod.namespace()));
    names.dedup();
    let mut all = Vec::new();
    for name in &names {
        all.extend(snapshot.list(NETWORK_POLICY, name)?.into_iter().map(|policy| ("NetworkPolicy", policy)));
    }
    if all.is_empty() {
        return Ok(None);
    }
    for name in names {
        all.extend(snapshot.get(NAMESPACE, "", name)?.map(|namespace| ("Namespace", namespace)));
    }
    let values = all.into_iter().chain(pods.iter().map(|pod| ("Pod", *pod))).map(|(kind, object)| {
        let mut value = serde_json::json!(**object);
        value["kind"] = kind.into();
        value
    });
    Objects::new(values).map(Some).map_err(|error| Unread::failed(NETWORK_POLICY.name, error.to_string()))
}

/// Adds the policies of a namespace that select no pod. One of them may be meant to allow what is denied.
fn with_idle_policies(mut answer: Answer, snapshot: &Snapshot, namespace: &str) -> Answer {
    for policy in snapshot.list(NETWORK_POLICY, namespace).unwrap_or_default() {
        if snapshot
            .select(POD, namespace, Filter::Selector(&policy["spec"]["podSelector"]))
            .is_ok_and(|pods| pods.is_empty())
        {
            answer = answer.with_note(&format!("Also, {policy} selects no pod"));
        }
    }
    answer
}

/// Checks a TCP connection from a client to a pod of a Service, by the rules that nodes enforce.
pub fn of_connection(
    snapshot: &Snapshot,
    client: &Object,
    (service, port): (&Object, &Value),
    pod: &Object,
) -> Check {
    if let Some(answer) =
        cilium::policy_for(snapshot, client, "egress")?.or(cilium::policy_for(snapshot, pod, "ingress")?)
    {
        return Ok(Some(answer));
    }
    let objects = if protocol(port) == "TCP" { typed(snapshot, &[client, pod])? } else { None };
    let Some(Ruling::Isolated(policies)) =
        objects.and_then(|objects| denial(&objects, target_port(pod, port)))
    else {
        return Ok(None);
    };
    let name = |policy: &network::trace::PolicyName| {
        Name::new(
            NETWORK_POLICY.name,
            &policy.namespace,
            policy.object.rsplit('/').next().unwrap_or_default(),
        )
    };
    let policies = Vec::from_iter(policies.iter().map(name));
    let cause = format!("denies connections from {client} to {service}{}", with_others(&policies));
    let help = format!(
        "Allow them. Details: trireme why -n {} {client} --to {service}:{} --to-namespace {}",
        client.namespace(),
        port["port"],
        service.namespace()
    );
    Ok(policies
        .first()
        .map(|policy| with_idle_policies(Answer::broken(policy, cause, help), snapshot, &policy.namespace)))
}

/// Returns the ruling that denies connections from the first pod to the second.
fn denial(objects: &Objects, port: Option<i64>) -> Option<Ruling> {
    let [source, destination] = &objects.pods[..] else { return None };
    let client = *addresses(source).first()?;
    let server = addresses(destination).into_iter().find(|server| server.is_ipv4() == client.is_ipv4())?;
    let paths =
        trace(objects, (source, client), SocketAddr::new(server, port?.try_into().ok()?), Protocol::Tcp)
            .ok()?;
    paths
        .into_iter()
        .flat_map(|path| path.egress.into_iter().chain(path.ingress))
        .find(|ruling| !ruling.allows())
}
