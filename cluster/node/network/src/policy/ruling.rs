//! Evaluates a plan for one connection in the order of the kernel's chains, and names the rule that decides. Pure.

use std::net::{IpAddr, SocketAddr};

use super::directory::Member;
use super::plan::{Chain, Filter, Plan, Set, isolates};
use super::rules::{Action, Direction, Origin};
use crate::addresses::ports::Protocol;

/// Result of the policies of one pod in one direction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ruling {
    /// Allowed: no NetworkPolicy selects the pod, and no cluster-wide rule decides.
    NotIsolated,
    /// Allowed: both ends are the same pod.
    SamePod,
    /// Allowed by the rule with this index in `spec.ingress` or `spec.egress`.
    Accepted(PolicyName, usize),
    /// Denied by the rule with this index.
    Denied(PolicyName, usize),
    /// Denied: these policies select the pod, and none of their rules matches.
    Isolated(Vec<PolicyName>),
}

/// Name of a policy of any kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyName {
    /// Empty for a cluster-wide policy.
    pub namespace: String,
    /// `KIND/NAME`, as kubectl accepts it.
    pub object: String,
}

impl Ruling {
    pub fn allows(&self) -> bool {
        !matches!(self, Ruling::Denied(..) | Ruling::Isolated(_))
    }
}

impl Plan {
    /// Returns the ruling of the client's egress policies, or of the server's ingress policies.
    pub fn ruling(
        &self,
        direction: Direction,
        client: IpAddr,
        server: SocketAddr,
        protocol: Protocol,
    ) -> Ruling {
        let (own, peer) = match direction {
            Direction::Ingress => (server.ip(), client),
            Direction::Egress => (client, server.ip()),
        };
        if own == peer {
            return Ruling::SamePod;
        }
        let port = Member { address: server.ip(), port: Some((protocol, server.port())) };
        let matches = |filter: &&Filter| {
            filter.peer.iter().all(|set| self.contains(set, Member { address: peer, port: None }))
                && filter.port.iter().all(|set| self.contains(set, port))
        };
        let chains = self.chains(direction, own);
        let deciding = chains.iter().find_map(|chain| {
            let filter = self.policies[&(direction, chain.clone())].iter().find(matches)?;
            (filter.action != Action::Pass).then_some((chain, filter.origin, filter.action))
        });
        ruling(chains, deciding)
    }

    /// Returns the ruling for a pod's queries to the built-in cluster DNS.
    pub fn dns_ruling(&self, client: IpAddr, protocol: Protocol) -> Ruling {
        let action =
            if self.dns_denied.contains(&(client, protocol)) { Action::Deny } else { Action::Accept };
        let deciding =
            self.dns_rules.get(&(client, protocol)).map(|(chain, origin)| (chain, *origin, action));
        ruling(self.chains(Direction::Egress, client), deciding)
    }

    fn chains(&self, direction: Direction, pod: IpAddr) -> &[Chain] {
        self.pods.get(&(direction, pod)).map_or(&[], Vec::as_slice)
    }

    fn contains(&self, set: &Set, member: Member) -> bool {
        match set {
            Set::Addresses(ranges) => ranges.contains_address(member.address),
            Set::Ports(ports) => member.port.is_some_and(|(protocol, port)| {
                ports.get(&protocol).is_some_and(|numbers| numbers.contains(port.into()))
            }),
            Set::Pods(_) | Set::LocalPorts(_) => {
                self.sets[set].local.contains(&member) || self.sets[set].remote.contains(&member)
            }
        }
    }
}

fn ruling(chains: &[Chain], deciding: Option<(&Chain, Origin, Action)>) -> Ruling {
    match deciding {
        Some((chain, origin, Action::Accept)) => Ruling::Accepted(name(chain, origin.policy), origin.rule),
        Some((chain, origin, _)) => Ruling::Denied(name(chain, origin.policy), origin.rule),
        None if isolates(chains) => {
            let isolating = chains.iter().filter(|chain| !matches!(chain, Chain::Tier(..)));
            Ruling::Isolated(isolating.map(|chain| name(chain, 0)).collect())
        }
        None => Ruling::NotIsolated,
    }
}

fn name(chain: &Chain, policy: usize) -> PolicyName {
    let (namespace, object) = match chain {
        Chain::Tier(_, names) => (String::new(), names[policy].to_lowercase()),
        Chain::Policy(key) => (key.namespace.to_string(), format!("networkpolicy/{}", key.name)),
        Chain::UnknownNamespace => (String::new(), chain.to_string()),
    };
    PolicyName { namespace, object }
}
