//! Words the answer for a connection: a verdict, the reasons for each group of endpoints, and notes. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use anyhow::Result;
use k8s_openapi::api::core::v1::{Pod, Service};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt;
use network::Protocol;
use network::trace::{
    AddOn, Objects, Obstacle, Path, PolicyName, Ruling, Server, addresses, dns_ruling, node_of, trace,
    uses_host_network,
};

use super::destination::{
    Destination, Resolved, container_ports, is_ready, pod_ports, protocol_name, protocol_of, service_ports,
};

/// Number of pods or endpoints that one line names.
const NAMED: usize = 4;

pub struct Question<'a> {
    pub objects: &'a Objects,
    /// Namespace of the source.
    pub namespace: &'a str,
    /// As `KIND/NAME`.
    pub source: String,
    pub to: &'a Destination,
    /// The user may read all objects that matter.
    pub is_complete: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    /// A policy drops the packets.
    Denied,
    /// No endpoint would get them.
    Fails,
    Unknown,
    Allowed,
}

/// A verdict with its reasons, which several endpoints may share.
type Finding = (Verdict, Vec<String>);

#[derive(Default)]
struct Report {
    /// Sources by finding and endpoints.
    findings: BTreeMap<(Finding, Vec<String>), Vec<String>>,
    notes: BTreeSet<String>,
    blocks_dns: bool,
}

/// Returns the answer for connections from these pods. `caveats` are its last lines.
pub fn answer(question: &Question, pods: &[&Pod], caveats: Vec<String>) -> Result<String> {
    let Question { objects, namespace, source, to, .. } = question;
    let resolved = to.resolve(objects)?;
    let running: Vec<_> = pods.iter().filter(|pod| !addresses(pod).is_empty()).collect();
    let mut report = Report::default();
    for pod in &running {
        let mut own = BTreeMap::<Finding, Vec<String>>::new();
        for (finding, endpoint) in question.examine(pod, &resolved, &mut report.notes) {
            own.entry(finding).or_default().extend(endpoint);
        }
        own.into_iter().for_each(|key| report.findings.entry(key).or_default().push(question.pod(pod)));
        report.blocks_dns |= question.check_dns(pod, &mut report.notes);
    }
    if running.is_empty() {
        let reason =
            format!("{source} has no running pod with an address: trireme why -n {namespace} {source}");
        report.findings.insert(((Verdict::Fails, vec![reason]), Vec::new()), Vec::new());
    }
    let verdicts: BTreeSet<Verdict> = report.findings.keys().map(|((verdict, _), _)| *verdict).collect();
    let overall = match verdicts.first() {
        _ if verdicts.contains(&Verdict::Unknown) => "unknown",
        Some(Verdict::Denied | Verdict::Fails) if verdicts.contains(&Verdict::Allowed) => "partly allowed",
        worst => worst.map_or("unknown", |verdict| verdict.word()),
    };
    let but =
        if report.blocks_dns && overall.ends_with("allowed") { ", but DNS queries are denied" } else { "" };
    let mut lines = vec![format!("{source} > {to}{}: {overall}{but}", question.place(&to.namespace))];
    for (((verdict, reasons), endpoints), sources) in &report.findings {
        let from = if running.len() > 1 { format!(" from {}", some_of(sources)) } else { String::new() };
        if endpoints.is_empty() {
            lines.push(format!("{}{from}: {}", verdict.word(), reasons.join("; ")));
        } else {
            lines.push(format!("{}{from} to {}", verdict.word(), some_of(endpoints)));
            lines.extend(reasons.iter().map(|reason| format!("  {reason}")));
        }
    }
    lines.extend(report.notes.into_iter().chain(caveats));
    Ok(lines
        .iter()
        .map(|line| line.replace(terminal::output::controls_layout, " "))
        .collect::<Vec<_>>()
        .join("\n"))
}

impl Verdict {
    fn word(self) -> &'static str {
        match self {
            Verdict::Denied => "denied",
            Verdict::Fails => "fails",
            Verdict::Unknown => "unknown",
            Verdict::Allowed => "allowed",
        }
    }
}

impl Question<'_> {
    /// Returns the findings for one source, each with its endpoint if it has one.
    fn examine(
        &self,
        pod: &Pod,
        resolved: &Resolved,
        notes: &mut BTreeSet<String>,
    ) -> Vec<(Finding, Option<String>)> {
        let only = |verdict, reason: String| vec![((verdict, vec![reason]), None)];
        let (destinations, protocol) = match resolved {
            Resolved::Unreachable(reason) => return only(Verdict::Fails, reason.clone()),
            Resolved::Alias(name) => {
                let help = "ask for the Service or the address that this name stands for";
                return only(
                    Verdict::Unknown,
                    format!("{} is only a DNS alias of {name}: {help}", self.to.host),
                );
            }
            Resolved::Addresses(all, protocol, remark) => {
                notes.extend(remark.clone());
                (all, *protocol)
            }
        };
        let own = addresses(pod);
        let mut findings = Vec::new();
        for &destination in destinations {
            let Some(&client) = own.iter().find(|ip| ip.is_ipv4() == destination.is_ipv4()) else { continue };
            match trace(self.objects, (pod, client), destination, protocol) {
                Ok(paths) => findings.extend(paths.iter().map(|path| {
                    notes.extend(self.notes(pod, path, protocol));
                    (self.finding(pod, path), Some(self.endpoint(path)))
                })),
                Err((service, obstacle)) => {
                    let family = if destination.is_ipv4() { "with IPv4, " } else { "with IPv6, " };
                    let (verdict, reason) = self.obstacle(service, &obstacle);
                    let family = if destinations.len() > 1 && own.len() > 1 { family } else { "" };
                    findings.extend(only(verdict, format!("{family}{reason}")));
                }
            }
        }
        if findings.is_empty() {
            return only(
                Verdict::Fails,
                "source and destination have no address family in common".to_owned(),
            );
        }
        findings
    }

    fn finding(&self, source: &Pod, path: &Path) -> Finding {
        let egress = path.egress.as_ref().map(|ruling| self.ruling(ruling, "egress"));
        let mut reasons = vec![format!(
            "egress: {}",
            egress.as_deref().unwrap_or("no policy applies to a pod with hostNetwork")
        )];
        let seen = match addresses(source).contains(&path.client) {
            true => String::new(),
            false => format!(" (the source is {}, an address of a node)", path.client),
        };
        reasons.extend(match (&path.ingress, path.server) {
            (Some(ruling), _) => Some(format!("ingress{seen}: {}", self.ruling(ruling, "ingress"))),
            (None, Server::Pod(_)) => Some("ingress: a node may always connect to its own pods".to_owned()),
            (None, Server::Node(_)) => {
                Some("ingress: no policy applies to nodes and pods with hostNetwork".to_owned())
            }
            (None, Server::Unassigned) => Some("no known pod or Service has this address".to_owned()),
            (None, Server::ClusterDns | Server::Outside) => None,
        });
        let add_on = nodes(source, path).find(|node| self.has_add_on(node, AddOn::PodNetwork));
        let verdict = match add_on {
            Some(node) => {
                reasons.push(format!(
                    "these rules are in force only if the network add-on of {node} enforces them; its own kinds of policies were not checked"
                ));
                Verdict::Unknown
            }
            None if !path.is_allowed() => Verdict::Denied,
            None if path.server == Server::Unassigned && self.is_complete => Verdict::Fails,
            None if path.server == Server::Unassigned => Verdict::Unknown,
            None => Verdict::Allowed,
        };
        (verdict, reasons)
    }

    fn ruling(&self, ruling: &Ruling, field: &str) -> String {
        let name = |policy: &PolicyName| format!("{}{}", policy.object, self.place(&policy.namespace));
        match ruling {
            Ruling::NotIsolated => "no policy isolates the pod".to_owned(),
            Ruling::SamePod => "a pod may always connect to itself".to_owned(),
            Ruling::Accepted(policy, rule) => format!("allowed by spec.{field}[{rule}] of {}", name(policy)),
            Ruling::Denied(policy, rule) => format!("denied by spec.{field}[{rule}] of {}", name(policy)),
            Ruling::Isolated(policies) => {
                let names: Vec<_> = policies.iter().map(name).collect();
                format!("denied, because no rule matches in {}", names.join(", "))
            }
        }
    }

    fn obstacle(&self, service: &Service, obstacle: &Obstacle) -> (Verdict, String) {
        let namespace = service.namespace().unwrap_or_default();
        let (verdict, cause) = match obstacle {
            Obstacle::NoSuchPort => {
                (Verdict::Fails, format!("has no such port; it has {}", service_ports(service)))
            }
            Obstacle::NoEndpoints => {
                let help = format!("trireme why -n {namespace} service/{}", service.name_any());
                (Verdict::Fails, format!("{}: {help}", self.lack_of_endpoints(service)))
            }
            Obstacle::NoLocalEndpoints(node) => {
                (Verdict::Fails, format!("has the traffic policy Local, and no ready endpoint on {node}"))
            }
            Obstacle::SourceRanges => {
                (Verdict::Denied, "does not list the source in loadBalancerSourceRanges".to_owned())
            }
            Obstacle::OtherProxy => {
                (Verdict::Unknown, "has a label that leaves it to another service proxy".to_owned())
            }
            Obstacle::TooLarge => {
                (Verdict::Fails, "has more ports and endpoints than the proxy serves".to_owned())
            }
        };
        (verdict, format!("service/{}{} {cause}", service.name_any(), self.place(&namespace)))
    }

    fn lack_of_endpoints(&self, service: &Service) -> String {
        let slices = self.objects.slices(service);
        let spec = service.spec.clone().unwrap_or_default();
        let endpoints: Vec<_> = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten()).collect();
        if !endpoints.is_empty() && !endpoints.iter().any(|own| is_ready(own)) {
            return "has no ready endpoint".to_owned();
        }
        let is_selected = |pod: &&Pod| {
            let has_label = |(key, value): (&String, &String)| pod.labels().get(key) == Some(value);
            pod.namespace() == service.namespace()
                && spec.selector.as_ref().is_some_and(|all| all.iter().all(has_label))
        };
        let pods: Vec<_> = self.objects.pods.iter().filter(is_selected).collect();
        let is_declared = |name: &String| {
            pods.iter().flat_map(|pod| container_ports(pod)).any(|own| own.name.as_ref() == Some(name))
        };
        let unknown = spec.ports.iter().flatten().find_map(|port| match &port.target_port {
            Some(IntOrString::String(name)) if !is_declared(name) => Some(name),
            _ => None,
        });
        match unknown.zip(pods.first()) {
            Some((name, pod)) => format!(
                "has the targetPort {name}, but no container has this port (declared: {})",
                pod_ports(pod)
            ),
            None if endpoints.is_empty() => "has no endpoints".to_owned(),
            None => "has no ready endpoint for this port".to_owned(),
        }
    }

    fn endpoint(&self, path: &Path) -> String {
        let address = path.address;
        match path.server {
            Server::Pod(pod) => format!("{} at {address}", self.pod(pod)),
            Server::Node(node) => format!("node/{node} at {address}"),
            Server::ClusterDns => format!("the cluster DNS at {address}"),
            Server::Unassigned | Server::Outside => address.to_string(),
        }
    }

    fn notes(&self, source: &Pod, path: &Path, protocol: Protocol) -> Vec<String> {
        let mut notes = Vec::new();
        let node = node_of(source);
        let port = path.address.port();
        if let Server::Pod(pod) = path.server
            && !container_ports(pod).any(|own| {
                own.container_port == i32::from(port) && protocol_of(&own.protocol) == Some(protocol)
            })
        {
            notes.push(format!(
                "No container of the destination declares the port {port}/{} (declared: {}). Check that a process listens on it.",
                protocol_name(protocol),
                pod_ports(pod)
            ));
        }
        if let Some(service) = path.service {
            if service
                .spec
                .as_ref()
                .is_some_and(|spec| spec.internal_traffic_policy.as_deref() == Some("Local"))
            {
                notes.push("With internalTrafficPolicy Local, the cluster IP leads only to endpoints on the node of the source.".to_owned());
            }
            if self.has_add_on(node, AddOn::ServiceProxy) {
                notes.push(format!("An add-on is the service proxy of {node}. The answer assumes that it works like kube-proxy."));
            }
        }
        let is_silent =
            |node: &str| self.objects.node(node).is_some() && self.objects.network(node).is_none();
        if nodes(source, path).any(is_silent) {
            notes.push("A node does not publish its network settings. The answer assumes that it has no network add-on.".to_owned());
        }
        notes
    }

    /// Adds a note if policies may keep a pod from resolving names. Returns whether they surely do.
    fn check_dns(&self, pod: &Pod, notes: &mut BTreeSet<String>) -> bool {
        let policy = pod.spec.as_ref().and_then(|spec| spec.dns_policy.as_deref());
        let uses_cluster_dns = !matches!(policy, Some("Default" | "None")) && !uses_host_network(pod);
        let ruling = dns_ruling(self.objects, pod, Protocol::Udp).filter(|_| uses_cluster_dns);
        let (Some(ruling), node) = (ruling.filter(|own| *own != Ruling::NotIsolated), node_of(pod)) else {
            return false;
        };
        if let Some(network) =
            self.objects.network(node).filter(|own| own.add_ons.contains(&AddOn::ClusterDns))
        {
            let address = SocketAddr::new(network.dns, 53);
            notes.insert(format!("The cluster DNS is an add-on. Check the queries with --to {address}/udp."));
            return false;
        }
        let is_blocked = !ruling.allows() && !self.has_add_on(node, AddOn::PodNetwork);
        if is_blocked {
            let reason = self.ruling(&ruling, "egress");
            notes.insert(format!(
                "DNS queries are {reason}. Allow port 53 of UDP and TCP to the namespace kube-system."
            ));
        }
        is_blocked
    }

    fn has_add_on(&self, node: &str, add_on: AddOn) -> bool {
        self.objects.network(node).is_some_and(|network| network.add_ons.contains(&add_on))
    }

    fn pod(&self, pod: &Pod) -> String {
        format!("pod/{}{}", pod.name_any(), self.place(&pod.namespace().unwrap_or_default()))
    }

    /// Names a namespace unless it is that of the source.
    fn place(&self, namespace: &str) -> String {
        if namespace.is_empty() || namespace == self.namespace {
            String::new()
        } else {
            format!(" in {namespace}")
        }
    }
}

/// Returns the nodes whose policies a path passes.
fn nodes<'a>(source: &'a Pod, path: &Path<'a>) -> impl Iterator<Item = &'a str> + use<'a> {
    let server = if let Server::Pod(pod) = path.server { Some(node_of(pod)) } else { None };
    [node_of(source)].into_iter().chain(server)
}

fn some_of(names: &[String]) -> String {
    match names.split_at_checked(NAMED) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}
