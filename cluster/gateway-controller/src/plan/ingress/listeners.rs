//! Chooses the certificate of each host.

use super::{owners::Owners, prepared::Prepared};
use crate::plan::builder::Builder;
use gateway::{
    certificates::Certificate,
    config::{ClientValidation, Listener, Protocol, Termination},
    hosts,
};
use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

#[derive(Default)]
pub struct Certificates<'p> {
    /// By namespace and host; `None` while the Secret is not usable.
    wanted: HashMap<(&'p str, &'p str), Option<&'p Arc<Certificate>>>,
    /// By host, for those whose owner has none; with the namespace and the position of the Ingress.
    offered: BTreeMap<&'p str, (&'p Arc<Certificate>, &'p str, usize)>,
}

impl<'p> Certificates<'p> {
    /// Call it for the oldest Ingress first. Returns the hosts for which its certificates are not used.
    pub fn add(&mut self, prepared: &'p Prepared<'_>, owners: &Owners<'_>) -> Vec<&'p str> {
        let mut refused = Vec::new();
        for (host, certificate) in &prepared.certificates {
            let wanted = self.wanted.entry((prepared.namespace(), host)).or_default();
            *wanted = wanted.or(certificate.as_ref());
            if !owners.may_certify(host, prepared.namespace(), prepared.position) {
                refused.push(host.as_str());
            } else if let Some(certificate) = certificate {
                self.offered.entry(host).or_insert((certificate, prepared.namespace(), prepared.position));
            }
        }
        refused
    }

    /// Returns whether a namespace wants TLS for a host.
    pub fn is_wanted(&self, namespace: &str, host: &str) -> bool {
        [host, hosts::wildcard(host)].into_iter().any(|key| self.wanted.contains_key(&(namespace, key)))
    }

    /// Adds the listeners of port 443. `served` has the hosts of the table, each with the host whose paths it has, and
    /// whether its clients are asked for certificates.
    pub fn listen(
        &self,
        builder: &mut Builder,
        table: usize,
        served: &[(&str, &str, bool)],
        (owners, default): (&Owners<'_>, Option<&Arc<Certificate>>),
    ) {
        let mut known = HashMap::new();
        let others = self.offered.keys().map(|host| (*host, *host, false));
        for (host, original, asks) in served.iter().copied().chain(others) {
            let owner = owners.of_host(host).unwrap_or_default();
            let of_owner = |key| *self.wanted.get(&(owner, key))?;
            let offered = |key| {
                let (certificate, namespace, position) = *self.offered.get(key)?;
                owners.may_certify(host, namespace, position).then_some(certificate)
            };
            let keys = [host, hosts::wildcard(host), original];
            let named = keys.into_iter().filter(|key| !key.is_empty());
            let chosen = named.clone().find_map(of_owner).or(default.filter(|_| !owner.is_empty()));
            let chosen = chosen
                .or_else(|| named.clone().find_map(offered))
                .or(default)
                .or_else(|| of_owner("").or(offered("")));
            let tls = *known.entry((chosen.map(Arc::as_ptr), asks)).or_insert_with(|| {
                let certificates = chosen.iter().map(|certificate| certificate.pair.clone()).collect();
                builder.termination(Termination {
                    certificates,
                    clients: asks.then_some(ClientValidation::Optional),
                    is_http: true,
                })
            });
            builder.listen(443, Protocol::Tls, host, Listener { table, tls: Some(tls) });
        }
    }
}
