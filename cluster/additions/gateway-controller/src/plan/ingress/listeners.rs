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
    /// whether its clients are asked for certificates. Returns the hosts that get the certificate of another namespace, with
    /// the position of its Ingress.
    pub fn listen(
        &self,
        builder: &mut Builder,
        table: usize,
        served: &[(&str, &str, bool)],
        owners: &Owners<'_>,
        default: Option<&Arc<Certificate>>,
    ) -> Vec<(usize, String)> {
        let mut terminations = HashMap::new();
        let mut lent = Vec::new();
        let others = self.offered.keys().map(|host| (*host, *host, false));
        for (host, original, asks_clients) in served.iter().copied().chain(others) {
            let chosen = self.choose(host, original, owners, default);
            let is_chosen =
                |certificate: Option<&Arc<_>>| certificate.map(Arc::as_ptr) == chosen.map(Arc::as_ptr);
            let mut offers = [host, hosts::wildcard(host), original, ""]
                .into_iter()
                .filter_map(|name| self.offered.get(name));
            if let Some((_, namespace, position)) =
                offers.find(|(certificate, ..)| is_chosen(Some(*certificate)))
                && !is_chosen(default)
                && !owners.is_free_for(host, namespace)
            {
                lent.push((*position, host.to_owned()));
            }
            let tls = *terminations.entry((chosen.map(Arc::as_ptr), asks_clients)).or_insert_with(|| {
                let certificates = chosen.iter().map(|certificate| certificate.pair.clone()).collect();
                builder.termination(Termination {
                    certificates,
                    clients: asks_clients.then_some(ClientValidation::Optional),
                    is_http: true,
                })
            });
            builder.listen(443, Protocol::Tls, host, Listener { table, tls: Some(tls) });
        }
        lent
    }

    /// Returns the certificate of `host`, which has the paths of `original`. `default` is that of the IngressClass.
    fn choose<'c>(
        &'c self,
        host: &'c str,
        original: &'c str,
        owners: &'c Owners<'_>,
        default: Option<&'c Arc<Certificate>>,
    ) -> Option<&'c Arc<Certificate>> {
        let owner = owners.of_host(host).unwrap_or_default();
        let of_owner = |name| self.wanted.get(&(owner, name)).copied().flatten();
        let offered = |name| {
            let (certificate, namespace, position) = *self.offered.get(name)?;
            owners.may_certify(host, namespace, position).then_some(certificate)
        };
        // The most specific name comes first.
        let names = || [host, hosts::wildcard(host), original].into_iter().filter(|name| !name.is_empty());

        // The namespace that owns the host decides first.
        if let Some(certificate) = names().find_map(of_owner) {
            return Some(certificate);
        }
        // Another namespace must not replace the default certificate on which the owner relies.
        if !owner.is_empty() && default.is_some() {
            return default;
        }
        // Any Ingress that may certify the host can fill the gap.
        if let Some(certificate) = names().find_map(offered) {
            return Some(certificate);
        }
        if default.is_some() {
            return default;
        }
        // The last resort is a `tls` entry without hosts, preferably the owner's.
        of_owner("").or_else(|| offered(""))
    }
}
