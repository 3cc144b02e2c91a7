//! Decides by the Corefile where the answer to a query comes from. Pure.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use corefile::{Corefile, Domain, Hosts, Server, Template, TemplateAnswer, Upstream};
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::rdata::{CNAME, PTR};
use hickory_proto::rr::{Name, RData, Record, RecordType};

use super::upstream::{UpstreamConfig, Upstreams};
use super::zone::{address_data, fqdn};
use crate::metrics::DnsMetrics;

/// Maximum time for which responses are cached without a Corefile, in seconds.
const DEFAULT_CACHE_SECONDS: u32 = 30;

/// Settings of the node that a Corefile does not contain.
#[derive(Clone)]
pub struct NodeDns {
    /// Name servers of the node.
    pub upstream: Vec<SocketAddr>,
    /// Address of the cluster DNS, to which it never forwards.
    pub own_ip: IpAddr,
    pub metrics: DnsMetrics,
}

/// A Corefile with the state of its upstream servers.
pub struct Routes {
    corefile: Corefile,
    /// By server block and `forward` directive.
    upstreams: Vec<Vec<Arc<Upstreams>>>,
    /// For names that no server block has.
    default: Arc<Upstreams>,
}

/// Sources of the answer to one query, in the order in which they are tried.
pub struct Route {
    /// The name after `rewrite`.
    pub name: Name,
    /// Response of `template` or `hosts`.
    pub fixed: Option<(ResponseCode, Vec<Record>)>,
    /// TTL of the cluster's records, in seconds.
    pub cluster_ttl: Option<u32>,
    /// Zone of the server block.
    pub zone: Option<Domain>,
    /// Servers for names outside the cluster, and the maximum time for which their responses are cached, in seconds.
    pub forward: Option<(Arc<Upstreams>, u32)>,
    pub is_logged: bool,
}

impl Routes {
    pub fn new(corefile: Corefile, node: &NodeDns) -> Routes {
        let upstreams = |to: &[Upstream], is_sequential, forces_tcp| {
            let addresses = to.iter().flat_map(|upstream| match upstream {
                Upstream::Node => node.upstream.clone(),
                Upstream::Address(address) => vec![*address],
            });
            let (own, servers): (Vec<_>, _) = addresses.partition(|a| a.ip().to_canonical() == node.own_ip);
            if let Some(own) = own.first() {
                tracing::warn!("cluster DNS: not forwarding to {own}, which is the cluster DNS itself");
            }
            Arc::new(Upstreams::new(
                UpstreamConfig { servers, is_sequential, forces_tcp },
                node.metrics.clone(),
            ))
        };
        let of_server = |server: &Server| {
            server.forwards.iter().map(|f| upstreams(&f.to, f.is_sequential, f.forces_tcp)).collect()
        };
        Routes {
            upstreams: corefile.servers.iter().map(of_server).collect(),
            default: upstreams(&[Upstream::Node], true, false),
            corefile,
        }
    }

    /// Returns the route of a query; `None` if `rewrite` results in an invalid name.
    pub fn route(&self, name: &Name, kind: RecordType) -> Option<Route> {
        let asked = Domain::new(&name.to_ascii());
        let Some((index, zone)) = self.corefile.server_for(&asked) else {
            let name = name.clone();
            let forward = Some((self.default.clone(), DEFAULT_CACHE_SECONDS));
            return Some(Route {
                name,
                fixed: None,
                cluster_ttl: None,
                zone: None,
                forward,
                is_logged: false,
            });
        };
        let server = &self.corefile.servers[index];
        let (name, domain) = match server.rewrite(&asked) {
            Some(new) => (Name::from_ascii(new.as_str()).ok()?, new),
            None => (name.clone(), asked),
        };
        let template = server.templates.iter().find(|template| template.matches(&domain, &kind.to_string()));
        let fixed = match (template, &server.hosts) {
            (Some(template), _) => Some(from_template(template, &name, kind)),
            (None, Some(hosts)) => {
                from_hosts(hosts, &name, &domain, kind).map(|all| (ResponseCode::NoError, all))
            }
            (None, None) => None,
        };
        let forward = server.forwards.iter().position(|forward| forward.matches(&domain));
        let forward = forward.filter(|_| server.hosts.as_ref().is_none_or(|hosts| hosts.passes(&domain)));
        Some(Route {
            name,
            fixed,
            cluster_ttl: server.cluster_ttl,
            zone: Some(zone.clone()),
            forward: forward.map(|at| (self.upstreams[index][at].clone(), server.cache_seconds(&domain))),
            is_logged: server.logs_queries,
        })
    }
}

fn from_template(template: &Template, name: &Name, kind: RecordType) -> (ResponseCode, Vec<Record>) {
    let records = template.answers.iter().filter_map(|(ttl, answer)| {
        let data = match answer {
            TemplateAnswer::Address(address) => {
                Some(address_data(*address)).filter(|d| d.record_type() == kind)?
            }
            TemplateAnswer::Alias(target) => RData::CNAME(CNAME(fqdn(target.as_str()))),
        };
        Some(Record::from_rdata(name.clone(), *ttl, data))
    });
    (ResponseCode::from_low(template.code), records.collect())
}

/// Returns the records of a name that has an entry.
fn from_hosts(hosts: &Hosts, name: &Name, domain: &Domain, kind: RecordType) -> Option<Vec<Record>> {
    let data: Vec<RData> = match kind {
        RecordType::PTR => hosts.names(domain)?.iter().map(|n| RData::PTR(PTR(fqdn(n.as_str())))).collect(),
        RecordType::A | RecordType::AAAA => {
            hosts.addresses(domain)?.iter().copied().map(address_data).collect()
        }
        _ => return None,
    };
    let requested = data.into_iter().filter(|data| data.record_type() == kind);
    Some(requested.map(|data| Record::from_rdata(name.clone(), hosts.ttl, data)).collect())
}
