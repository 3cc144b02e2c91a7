//! The annotations of an IngressClass that keep what release 0.5 and earlier ones serve across namespaces.
//!
//! Those reserve hosts only on request, and let `auth-url` name any server. See [`client::upgrade`]. What this release has refused
//! before a rollback stays refused, although the earlier one has served it since.

use super::{
    class::Class,
    owners, proxies,
    sharing::{Permissions, extended, host_entry, namespace_of},
    table::{self, Input, Outcome},
};
use crate::plan::objects::{Lookup, Owners, Snapshot, namespace};
use api::accessors::Annotated;
use api::annotations::{ALLOW_AUTH_SERVERS, SHARE_HOSTS_WITH};
use gateway::{config::Config, hosts};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

/// The proxies whose tables are from an earlier release, with the refusals from before a rollback to it.
pub type Outdated = BTreeMap<String, String>;

/// The new values of annotations, by their keys.
pub type Annotations = BTreeMap<&'static str, String>;

/// Removes the owners that have got a host only through a rollback.
pub fn forget_refused(owners: &mut Owners, outdated: &Outdated) {
    for (proxy, refused) in outdated {
        let refused = Permissions::parse(refused);
        if let Some(hosts) = owners.get_mut(proxy) {
            Arc::make_mut(hosts).retain(|host, namespace| !refused.allows_host(host, namespace));
        }
    }
}

/// Returns the classes that need annotations.
pub fn annotations(
    snapshot: &Snapshot,
    lookup: &dyn Lookup,
    outdated: &Outdated,
) -> Vec<(Arc<IngressClass>, Annotations)> {
    let all = proxies::own_classes(snapshot).filter_map(|class| {
        let refused = Permissions::parse(outdated.get(&proxies::proxy_name(class))?);
        Some((class.clone(), of_class(class, &refused, snapshot, lookup)))
    });
    all.filter(|(_, annotations)| !annotations.is_empty()).collect()
}

fn of_class(
    class: &IngressClass,
    refused: &Permissions,
    snapshot: &Snapshot,
    lookup: &dyn Lookup,
) -> Annotations {
    let settings = proxies::settings(class, lookup, &mut Vec::new());
    if settings.is_closed {
        return Annotations::new();
    }
    let has_choice = settings.reserves_hosts.is_some();
    let earlier = Class { reserves_hosts: settings.reserves_hosts.or(Some(false)), ..settings };
    let ingresses = Vec::from_iter(proxies::oldest_first(snapshot, class).into_iter().map(Arc::as_ref));
    let (config, outcomes) = table::convert(&Input {
        ingresses: &ingresses,
        class: &earlier,
        cluster: &snapshot.cluster,
        owners: &snapshot.owners.get(&proxies::proxy_name(class)).cloned().unwrap_or_default(),
        lookup,
        now: snapshot.now,
    });
    let hosts =
        if has_choice { BTreeSet::new() } else { shared_hosts(&config, &ingresses, &outcomes, refused) };
    let servers = outcomes.into_iter().flat_map(|outcome| outcome.auth_servers);
    let servers = servers.filter(|entry| !refused.has(entry) && !refused.has(namespace_of(entry))).collect();
    let extend = |(key, entries)| Some((key, extended(class.metadata.annotation(key), entries)?));
    [(SHARE_HOSTS_WITH, hosts), (ALLOW_AUTH_SERVERS, servers)].into_iter().filter_map(extend).collect()
}

/// Returns the entries for each host that several namespaces use. They include the owner, which may lose the host later.
fn shared_hosts(
    config: &Config,
    ingresses: &[&Ingress],
    outcomes: &[Outcome],
    refused: &Permissions,
) -> BTreeSet<String> {
    let mut users = HashMap::<String, BTreeSet<&str>>::new();
    for (host, entries) in config.tables.first().into_iter().flatten() {
        let routes = entries.iter().filter_map(|entry| config.rules[entry.rule].route.split('/').nth(1));
        users.entry(host.clone()).or_default().extend(routes);
    }
    for (ingress, outcome) in ingresses.iter().zip(outcomes) {
        let first = owners::rules(ingress).next().map(|(host, _)| host);
        let mut aliases = owners::claims(ingress);
        aliases.retain(|alias| first.is_some() && config.aliases.get(alias).map(String::as_str) == first);
        aliases.extend(aliases.first().and(first).map(str::to_owned));
        for host in aliases.into_iter().chain(outcome.certified_hosts.iter().cloned()) {
            users.entry(host).or_default().insert(namespace(&ingress.metadata));
        }
    }
    let mut entries = BTreeSet::new();
    for (host, mut namespaces) in users {
        namespaces.extend(config.owners.get(&host).map(String::as_str));
        namespaces.retain(|namespace| !refused.allows_host(&host, namespace));
        let above = config.owners.get(hosts::wildcard(&host));
        if namespaces.len() > 1 || above.is_some_and(|owner| !namespaces.contains(owner.as_str())) {
            entries.extend(namespaces.iter().map(|namespace| host_entry(&host, namespace)));
        }
    }
    entries
}
