//! The argument of `--to`, and the addresses that it stands for. Pure.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result, bail, ensure};
use k8s_openapi::api::core::v1::{ContainerPort, Pod, Service};
use k8s_openapi::api::discovery::v1::Endpoint;
use kube::ResourceExt;
use network::trace::{Objects, addresses};
use network::{PodAttributes, Protocol};

use crate::cause::{check_name, parse_kind};

const FORMS: &str =
    "use service/NAME:PORT, pod/NAME:PORT, IP:PORT or [IPV6]:PORT, optionally followed by /udp or /sctp";

#[derive(Debug, PartialEq)]
pub struct Destination {
    pub host: Host,
    pub namespace: String,
    port: Port,
    /// `None`: that of the named port, else TCP.
    protocol: Option<Protocol>,
}

#[derive(Debug, PartialEq)]
pub enum Host {
    Service(String),
    Pod(String),
    Address(IpAddr),
}

#[derive(Debug, PartialEq)]
enum Port {
    Number(u16),
    Name(String),
}

/// Result of looking up a destination.
pub enum Resolved {
    /// Addresses of all families that a client may connect to, and a remark on them.
    Addresses(Vec<SocketAddr>, Protocol, Option<String>),
    /// With the reason.
    Unreachable(String),
    /// A Service with this `externalName`.
    Alias(String),
}

impl Destination {
    pub fn parse(text: &str, namespace: &str) -> Result<Self> {
        check_name(namespace)?;
        Self::read(text, namespace).with_context(|| format!("invalid --to {text:?}"))
    }

    fn read(text: &str, namespace: &str) -> Result<Self> {
        let (host, port) = text.rsplit_once(':').with_context(|| format!("no port: {FORMS}"))?;
        let (port, protocol) = port.split_once('/').map_or((port, None), |(port, name)| (port, Some(name)));
        let protocol = protocol.map(|name| {
            parse_protocol(&name.to_uppercase()).context("the protocol must be tcp, udp or sctp")
        });
        let port = match port.parse() {
            Ok(number @ 1..) => Port::Number(number),
            _ if port.contains(char::is_alphabetic) && api::formats::names::label(port).is_empty() => {
                Port::Name(port.to_owned())
            }
            _ => bail!("the port must be a name, or a number from 1 to 65535"),
        };
        let host = match host.split_once('/') {
            Some((kind, name)) => match (parse_kind(kind).map(|kind| kind.name), check_name(name)?) {
                (Ok("service"), ()) => Host::Service(name.to_owned()),
                (Ok("pod"), ()) => Host::Pod(name.to_owned()),
                _ => bail!("{FORMS}"),
            },
            None => {
                let address =
                    format!("{host}:0").parse::<SocketAddr>().ok().context(FORMS)?.ip().to_canonical();
                let is_special = address.is_loopback() || address.is_unspecified() || address.is_multicast();
                ensure!(!is_special, "{address} is not the address of a pod, Service or other machine");
                ensure!(matches!(port, Port::Number(_)), "the port of an address must be a number");
                Host::Address(address)
            }
        };
        Ok(Self { host, namespace: namespace.to_owned(), port, protocol: protocol.transpose()? })
    }

    /// Fails if the named object does not exist.
    pub fn resolve(&self, objects: &Objects) -> Result<Resolved> {
        let is_named = |meta: &kube::api::ObjectMeta, name: &String| {
            meta.name.as_ref() == Some(name) && meta.namespace.as_ref() == Some(&self.namespace)
        };
        let missing = || format!("{} does not exist in the namespace {}", self.host, self.namespace);
        Ok(match (&self.host, &self.port) {
            (Host::Pod(name), _) => self
                .of_pod(objects.pods.iter().find(|pod| is_named(&pod.metadata, name)).with_context(missing)?),
            (Host::Service(name), _) => {
                let service = objects.services.iter().find(|service| is_named(&service.metadata, name));
                self.of_service(service.with_context(missing)?, objects)
            }
            (Host::Address(address), Port::Number(port)) => {
                Resolved::Addresses(vec![(*address, *port).into()], self.protocol_or_tcp(), None)
            }
            (Host::Address(_), Port::Name(_)) => unreachable!("parsing refuses it"),
        })
    }

    fn of_pod(&self, pod: &Pod) -> Resolved {
        let named = PodAttributes::from_pod(pod).ports;
        let port = match &self.port {
            Port::Number(number) => Some((*number, self.protocol_or_tcp())),
            Port::Name(_) => {
                let found =
                    named.iter().find(|own| self.is_port(Some(&own.name), own.port.into(), own.protocol));
                found.map(|own| (own.port, own.protocol))
            }
        };
        match (port, addresses(pod)) {
            (None, _) => Resolved::Unreachable(format!(
                "{} has no such port; it declares {}",
                self.host,
                pod_ports(pod)
            )),
            (_, all) if all.is_empty() => Resolved::Unreachable(format!(
                "{0} has no address: trireme why -n {1} {0}",
                self.host, self.namespace
            )),
            (Some((port, protocol)), all) => {
                Resolved::Addresses(all.into_iter().map(|ip| (ip, port).into()).collect(), protocol, None)
            }
        }
    }

    fn of_service(&self, service: &Service, objects: &Objects) -> Resolved {
        let spec = service.spec.clone().unwrap_or_default();
        if let Some(name) = spec.external_name.filter(|_| spec.type_.as_deref() == Some("ExternalName")) {
            return Resolved::Alias(name);
        }
        let mut ports =
            spec.ports.iter().flatten().filter_map(|port| Some((port, protocol_of(&port.protocol)?)));
        let found = ports.find(|(port, protocol)| self.is_port(port.name.as_ref(), port.port, *protocol));
        let ips: Vec<IpAddr> = spec.cluster_ips.iter().flatten().filter_map(|ip| ip.parse().ok()).collect();
        match (found, &self.port) {
            (_, Port::Number(number)) if ips.is_empty() => {
                self.of_headless(service, objects, self.protocol_or_tcp(), Some(*number))
            }
            (Some((_, protocol)), _) if ips.is_empty() => self.of_headless(service, objects, protocol, None),
            (Some((port, protocol)), _) => Resolved::Addresses(
                ips.into_iter().map(|ip| (ip, port.port as u16).into()).collect(),
                protocol,
                None,
            ),
            (None, _) => Resolved::Unreachable(format!(
                "{} has no such port; it has {}",
                self.host,
                service_ports(service)
            )),
        }
    }

    /// Returns the ready endpoints, as the DNS does. `number`: `None` for the named port, as in SRV records.
    fn of_headless(
        &self,
        service: &Service,
        objects: &Objects,
        protocol: Protocol,
        number: Option<u16>,
    ) -> Resolved {
        let mut all = Vec::new();
        for slice in objects.slices(service) {
            let named =
                slice.ports.iter().flatten().find(|port| self.is_port(port.name.as_ref(), 0, protocol));
            let port = number.or_else(|| named?.port?.try_into().ok());
            let endpoints = slice.endpoints.iter().flatten();
            let ready = endpoints.filter(|own| is_ready(own));
            all.extend(
                ready.filter_map(|own| Some(SocketAddr::new(own.addresses.first()?.parse().ok()?, port?))),
            );
        }
        if all.is_empty() {
            let help = format!("trireme why -n {} {}", self.namespace, self.host);
            return Resolved::Unreachable(format!(
                "{} is headless, and has no ready endpoint: {help}",
                self.host
            ));
        }
        all.sort();
        all.dedup();
        let remark = format!(
            "service/{} is headless: clients get the addresses of its endpoints from the DNS, and no port is translated.",
            service.name_any()
        );
        Resolved::Addresses(all, protocol, Some(remark))
    }

    fn is_port(&self, name: Option<&String>, number: i32, protocol: Protocol) -> bool {
        match &self.port {
            Port::Number(own) => i32::from(*own) == number && protocol == self.protocol_or_tcp(),
            Port::Name(own) => name == Some(own) && self.protocol.is_none_or(|own| own == protocol),
        }
    }

    fn protocol_or_tcp(&self) -> Protocol {
        self.protocol.unwrap_or(Protocol::Tcp)
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Host::Service(name) => write!(f, "service/{name}"),
            Host::Pod(name) => write!(f, "pod/{name}"),
            Host::Address(IpAddr::V4(address)) => write!(f, "{address}"),
            Host::Address(IpAddr::V6(address)) => write!(f, "[{address}]"),
        }
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.port {
            Port::Number(number) => write!(f, "{}:{number}", self.host)?,
            Port::Name(name) => write!(f, "{}:{name}", self.host)?,
        }
        self.protocol.map_or(Ok(()), |protocol| write!(f, "/{}", protocol_name(protocol)))
    }
}

pub fn is_ready(endpoint: &Endpoint) -> bool {
    endpoint.conditions.as_ref().and_then(|all| all.ready) != Some(false)
}

pub fn protocol_name(protocol: Protocol) -> String {
    format!("{protocol:?}").to_uppercase()
}

fn parse_protocol(name: &str) -> Option<Protocol> {
    serde_json::from_value(name.into()).ok()
}

/// Reads the `protocol` of a port.
pub fn protocol_of(field: &Option<String>) -> Option<Protocol> {
    parse_protocol(field.as_deref().unwrap_or("TCP"))
}

/// Lists the ports of a Service.
pub fn service_ports(service: &Service) -> String {
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    list_ports(ports.map(|port| (port.port, &port.protocol, &port.name)))
}

/// Lists the ports that the containers of a pod declare.
pub fn pod_ports(pod: &Pod) -> String {
    list_ports(container_ports(pod).map(|port| (port.container_port, &port.protocol, &port.name)))
}

pub fn container_ports(pod: &Pod) -> impl Iterator<Item = &ContainerPort> {
    let containers =
        pod.spec.iter().flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()));
    containers.flat_map(|container| container.ports.iter().flatten())
}

fn list_ports<'a>(ports: impl Iterator<Item = (i32, &'a Option<String>, &'a Option<String>)>) -> String {
    let texts = ports.map(|(number, protocol, name)| {
        let name = name.as_ref().map(|name| format!(" ({name})")).unwrap_or_default();
        format!("{number}/{}{name}", protocol.as_deref().unwrap_or("TCP"))
    });
    Some(texts.collect::<Vec<_>>().join(", "))
        .filter(|list| !list.is_empty())
        .unwrap_or_else(|| "none".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn destinations_are_parsed_or_refused_with_a_reason() {
        for (text, expected) in [
            ("svc/b:80", "service/b:80"),
            ("pods/b.c:dns/udp", "pod/b.c:dns/UDP"),
            ("[fd00::1]:9/SCTP", "[fd00::1]:9/SCTP"),
            ("[::ffff:192.0.2.1]:9", "192.0.2.1:9"),
            ("service/b", "no port: use"),
            ("service/b:0", "from 1 to 65535"),
            ("service/b:65536", "from 1 to 65535"),
            ("service/b:80/icmp", "must be tcp, udp or sctp"),
            ("service/?x:80", "invalid name"),
            ("deploy/b:80", "use service/NAME:PORT"),
            ("example.com:80", "use service/NAME:PORT"),
            ("fd00::1:80", "[IPV6]:PORT"),
            ("127.0.0.1:80", "not the address of a pod"),
            ("192.0.2.1:http", "must be a number"),
        ] {
            let found = Destination::parse(text, "ns")
                .map_or_else(|error| format!("{error:#}"), |own| own.to_string());
            assert!(found.contains(expected), "{text}: {found}");
        }
    }
}
