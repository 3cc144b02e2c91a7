//! Resolves the backends and authorization servers of Ingresses.
//!
//! The proxy reaches the pods of all namespaces. So a name of a user's choice leads to a backend in another namespace only
//! if that Service or the class allows it, and never to a local address.

use super::{
    access::Server, annotations::list, backend_protocol::Protocol, class::Class, sharing::server_entry,
};
use crate::plan::{
    builder::{self, Builder},
    objects::{Cluster, Lookup, name, namespace},
};
use api::accessors::Annotated;
use api::annotations::{ALLOW_AUTH_SERVERS, ALLOW_EXTERNAL_NAME_FROM};
use gateway::config::is_outside;
use ipnet::IpNet;
use k8s_openapi::api::{
    core::v1::{Service, ServicePort},
    networking::v1::ServiceBackendPort,
};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use std::{cell::Cell, net::IpAddr, sync::Arc};

pub struct Backends<'a> {
    pub lookup: &'a dyn Lookup,
    pub cluster: &'a Cluster,
    pub class: &'a Class,
    /// A measure of the work so far.
    pub ports_read: Cell<usize>,
}

impl Backends<'_> {
    fn tcp_ports<'s>(&self, service: &'s Service) -> impl Iterator<Item = &'s ServicePort> {
        let ports = builder::ports(service).inspect(|_| self.ports_read.update(|count| count + 1));
        ports.filter(|port| builder::protocol(port) == "TCP")
    }

    /// Finds a port by the number or name of its target port, which ingress-nginx accepts, too.
    fn by_target_port<'s>(
        &self,
        service: &'s Service,
        wanted: &ServiceBackendPort,
    ) -> Option<&'s ServicePort> {
        let target = wanted.name.clone().map(IntOrString::String).or(wanted.number.map(IntOrString::Int))?;
        self.tcp_ports(service).find(|port| port.target_port.as_ref() == Some(&target))
    }

    /// Resolves a Service in the namespace of an Ingress. Without a port, its first one is used.
    pub fn service(
        &self,
        builder: &mut Builder,
        (namespace, name): (&str, &str),
        wanted: Option<&ServiceBackendPort>,
        protocol: &Protocol,
    ) -> Result<usize, String> {
        let service = self.lookup.service(namespace, name);
        let service = service.ok_or_else(|| format!("Service {namespace}/{name} does not exist"))?;
        let port = self.tcp_ports(&service).find(|port| {
            wanted.is_none_or(|wanted| {
                wanted.number == Some(port.port) || (wanted.name.is_some() && wanted.name == port.name)
            })
        });
        let no_port = || {
            let port = wanted
                .and_then(|wanted| wanted.name.clone().or(wanted.number.map(|number| number.to_string())));
            format!("Service {namespace}/{name} has no TCP port {}", port.unwrap_or_default())
        };
        let Some(host) = builder::external_name(&service) else {
            let port = port.or_else(|| self.by_target_port(&service, wanted?));
            let tls = protocol.tls(&format!("{name}.{namespace}.svc"));
            return Ok(builder.service(
                self.lookup,
                &service,
                port.ok_or_else(no_port)?,
                protocol.is_http2,
                tls,
            ));
        };
        let target = |port: &ServicePort| match port.target_port {
            Some(IntOrString::Int(number @ 1..)) => number,
            _ => port.port,
        };
        let number = port.map(target).or(wanted.and_then(|wanted| wanted.number));
        let number = number.and_then(|number| u16::try_from(number).ok()).ok_or_else(no_port)?;
        let refused = self.refused_networks(host, namespace);
        let upstream = refused.and_then(|refused| self.address(builder, (host, number), refused, protocol));
        upstream.map_err(|error| format!("Service {namespace}/{name} is not allowed as a backend: {error}"))
    }

    /// Resolves the authorization server of an Ingress in the namespace `from`. It follows the rule of ExternalName.
    pub fn authorization(&self, builder: &mut Builder, server: &Server, from: &str) -> Result<usize, String> {
        let protocol = &Protocol::new(false, server.has_tls);
        let entry = server_entry(&server.host, server.port, from);
        if !server.is_chosen_by_ingress || self.class.auth_servers.has(&entry) {
            return self.address(builder, (&server.host, server.port), &[], protocol);
        }
        let host = &self.behind_external_name(&server.host);
        let refused = self.refused_networks(host, from)?;
        if !refused.is_empty() && self.is_cluster_address(host) {
            return Err(format!(
                "{host} is the address of a pod or Service. Use the name of the Service, or have an administrator add {entry} to \
                 the annotation {ALLOW_AUTH_SERVERS} of the IngressClass"
            ));
        }
        if let Some((namespace, name)) = self.absent_service(host).filter(|(namespace, _)| namespace != from)
            && !self.class.allows_other_namespaces
        {
            return Err(format!(
                "Service {namespace}/{name} must exist, and have the annotation {ALLOW_EXTERNAL_NAME_FROM}={from}"
            ));
        }
        self.address(builder, (host, server.port), refused, protocol)
    }

    /// Returns whether an authorization server is, or may be, inside the cluster and closed to this namespace.
    pub fn may_refuse(&self, server: &Server, from: &str) -> bool {
        let host = &self.behind_external_name(&server.host);
        let is_outside = host.parse::<IpAddr>().is_ok() && !self.is_cluster_address(host);
        server.is_chosen_by_ingress
            && !is_outside
            && self.absent_service(host).is_none()
            && self.refused_networks(host, from).ok().is_none_or(|refused| !refused.is_empty())
    }

    /// Returns the name of the Service to which an ExternalName Service leads, and else `host`.
    fn behind_external_name(&self, host: &str) -> String {
        let service = self.named(host).map(|(service, _)| service);
        let target = service.as_deref().and_then(builder::external_name);
        target.filter(|target| self.named(target).is_some()).unwrap_or(host).to_owned()
    }

    fn is_cluster_address(&self, host: &str) -> bool {
        host.parse()
            .is_ok_and(|address| https::is_remote(address) && !is_outside(address, &self.cluster.networks))
    }

    /// Returns the namespace and name, if `host` can only be the name of a Service, and that does not exist.
    pub fn absent_service(&self, host: &str) -> Option<(String, String)> {
        let (namespace, name, _) = self.service_name(host)?;
        let has_suffix = host.trim_end_matches('.').split('.').count() > 2;
        (has_suffix && self.lookup.service(&namespace, &name).is_none()).then_some((namespace, name))
    }

    /// Returns the networks that a name of this namespace's choice must not lead to.
    fn refused_networks(&self, host: &str, from: &str) -> Result<&[IpNet], String> {
        let target = self
            .named(host)
            .map(|(service, _)| service)
            .filter(|service| builder::external_name(service).is_none());
        if self.class.allows_other_namespaces {
            return Ok(&[]);
        }
        let Some(target) = target else { return Ok(&self.cluster.networks) };
        let mut allowed = list(target.metadata.annotation(ALLOW_EXTERNAL_NAME_FROM).unwrap_or_default());
        let namespace = namespace(&target.metadata);
        let name = name(&target.metadata);
        if namespace == from || allowed.any(|allowed| allowed == "*" || allowed == from) {
            return Ok(&[]);
        }
        Err(format!(
            "it leads to another namespace. Allow that with: kubectl -n {namespace} annotate service {name} {ALLOW_EXTERNAL_NAME_FROM}={from}"
        ))
    }

    /// Returns the Service that a DNS name belongs to, and whether the name is its own instead of a pod's.
    fn named(&self, host: &str) -> Option<(Arc<Service>, bool)> {
        let (namespace, name, is_own) = self.service_name(host)?;
        Some((self.lookup.service(&namespace, &name)?, is_own))
    }

    /// Returns the namespace and name of the Service that a DNS name may belong to, and whether it is not that of a pod.
    fn service_name(&self, host: &str) -> Option<(String, String, bool)> {
        let host = &*host.trim_end_matches('.').to_ascii_lowercase();
        let short =
            host.strip_suffix(self.cluster.domain.as_str()).and_then(|rest| rest.strip_suffix(".svc."));
        match short.or(host.strip_suffix(".svc")).unwrap_or(host).split('.').collect::<Vec<_>>()[..] {
            [name, namespace] => Some((namespace.into(), name.into(), true)),
            [_, name, namespace] if short.is_some() => Some((namespace.into(), name.into(), false)),
            _ => None,
        }
    }

    fn address(
        &self,
        builder: &mut Builder,
        (host, number): (&str, u16),
        refused: &[IpNet],
        protocol: &Protocol,
    ) -> Result<usize, String> {
        let tls = protocol.tls(host.trim_end_matches('.'));
        let is_http2 = protocol.is_http2;
        // The name of a Service with a cluster IP stands for its endpoints.
        let is_balanced = |service: &Service| {
            builder::external_name(service).is_none()
                && service.spec.as_ref().is_some_and(|spec| spec.cluster_ip.as_deref() != Some("None"))
        };
        if let Some((service, _)) =
            self.named(host).filter(|(service, is_own)| *is_own && is_balanced(service))
            && let Some(port) = self.tcp_ports(&service).find(|port| port.port == i32::from(number))
        {
            return Ok(builder.service(self.lookup, &service, port, is_http2, tls));
        }
        match host.parse() {
            Ok(address) if !https::is_remote(address) => {
                Err(format!("{host} is a loopback, link-local or metadata address"))
            }
            Ok(address) if !is_outside(address, refused) => {
                Err(format!("{host} is the address of a pod or Service"))
            }
            Ok(address) => Ok(builder.external(
                std::net::SocketAddr::new(address, number).to_string(),
                refused,
                is_http2,
                tls,
            )),
            Err(_) => {
                // The short name of a Service without endpoints must not fall through to the public DNS.
                let host = match self.named(host) {
                    Some((service, true)) => {
                        let metadata = &service.metadata;
                        format!("{}.{}.svc.{}.", name(metadata), namespace(metadata), self.cluster.domain)
                    }
                    _ => host.to_owned(),
                };
                Ok(builder.external(format!("{host}:{number}"), refused, is_http2, tls))
            }
        }
    }
}
