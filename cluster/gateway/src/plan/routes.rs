//! Attaches routes to the listeners of a Gateway.

use super::{
    backend_tls::Policies,
    builder::Builder,
    listeners::Listener,
    objects::{GROUP, Kind, Snapshot, name, namespace, precedence},
    references::Referrer,
    rules::{Converted, Converter},
    spec,
    status::{Condition, Problem, StatusUpdate, items, problem, shared_list},
};
use crate::hosts;
use jiff::Timestamp;
use kube::api::{DynamicObject, ObjectMeta};
use serde_json::Value;
use std::{collections::BTreeSet, sync::Arc};

pub struct Route<'a> {
    kind: Kind,
    object: &'a Arc<DynamicObject>,
    /// References to the Gateways of this controller, with their conditions.
    parents: Vec<(Value, Vec<Condition>)>,
}

/// Returns the routes of all kinds, the oldest first.
pub fn all(snapshot: &Snapshot) -> Vec<Route<'_>> {
    let of_kind = |kind| {
        snapshot.oldest_first(kind).into_iter().map(move |o| Route { kind, object: o, parents: vec![] })
    };
    let mut routes: Vec<_> = Kind::ROUTES.into_iter().flat_map(of_kind).collect();
    routes.sort_by_key(|route| precedence(&route.object.metadata));
    routes
}

/// A Gateway whose routes are being attached.
pub struct Parent<'a, 'l, 'p> {
    pub metadata: &'a ObjectMeta,
    pub referrer: Referrer<'a>,
    pub listeners: &'a mut [Listener<'l>],
    pub builder: &'a mut Builder,
    pub policies: &'a mut Policies<'p>,
}

impl Route<'_> {
    /// Adds the route to the listeners of `parent` that it selects and that allow it.
    pub fn attach(&mut self, parent: &mut Parent<'_, '_, '_>) {
        let (object, kind) = (self.object, self.kind);
        let namespace = namespace(&object.metadata);
        let references = items(&object.data["spec"]["parentRefs"]).iter();
        let references: Vec<_> = references.filter(|r| refers_to(r, namespace, parent.metadata)).collect();
        if references.is_empty() {
            return;
        }
        let route = spec::parse::<spec::Route>(object);
        let selected: Vec<_> =
            references.iter().map(|r| self.select(r, &route.spec.hostnames, parent)).collect();
        let attached: BTreeSet<usize> = selected.iter().flatten().flatten().copied().collect();
        // A route that no listener takes is converted only for its status.
        let mut unused = Builder::new(hosts::Flavor::Gateway);
        let converter = Converter {
            referrer: Referrer { kind, namespace, ..parent.referrer },
            name: name(&object.metadata),
            gateway: parent.metadata,
            builder: if attached.is_empty() { &mut unused } else { &mut *parent.builder },
            policies: &mut *parent.policies,
            converted: Converted::default(),
        };
        let converted = converter.convert(&route);
        for index in attached {
            let listener = &mut parent.listeners[index];
            listener.attached_routes += usize::from(converted.refusal().is_none());
            for host in common_hosts(listener.spec, &route.spec.hostnames) {
                listener.table.entry(host.to_owned()).or_default().extend(converted.entries.iter().cloned());
            }
        }
        for (reference, selected) in references.into_iter().zip(selected) {
            let mut conditions = converted.conditions(selected.err());
            conditions.extend(Condition::ignored(&route.ignored));
            self.parents.push((reference.clone(), conditions));
        }
    }

    /// Returns the indexes of the listeners that take the route through this reference.
    fn select(
        &self,
        reference: &Value,
        hostnames: &[String],
        parent: &Parent<'_, '_, '_>,
    ) -> Result<Vec<usize>, Problem> {
        let mut indexes: Vec<usize> = (0..parent.listeners.len()).collect();
        let mut keep = |reason, message: &str, test: &dyn Fn(&Listener<'_>) -> bool| {
            indexes.retain(|index| test(&parent.listeners[*index]));
            if indexes.is_empty() { Err(problem(reason, message)) } else { Ok(()) }
        };
        keep(
            "NoMatchingParent",
            "The Gateway has no listener with this sectionName and port",
            &|listener| {
                reference["sectionName"].as_str().is_none_or(|name| name == listener.spec.name)
                    && reference["port"].as_u64().is_none_or(|port| port == u64::from(listener.spec.port))
            },
        )?;
        let (kind, namespace) = (self.kind.name(), namespace(&self.object.metadata));
        let message =
            format!("No listener allows {kind}s of namespace {namespace}: see protocol and allowedRoutes");
        keep("NotAllowedByListeners", &message, &|listener| {
            listener.allows(self.kind, namespace, parent.referrer.namespace, parent.referrer.lookup)
        })?;
        keep(
            "NoMatchingListenerHostname",
            "No listener has one of the host names of the route",
            &|listener| !common_hosts(listener.spec, hostnames).is_empty(),
        )?;
        Ok(indexes)
    }

    pub fn status(&self, now: Timestamp) -> Option<StatusUpdate> {
        shared_list(self.kind, self.object, &self.parents, now)
    }
}

fn refers_to(reference: &Value, default_namespace: &str, gateway: &ObjectMeta) -> bool {
    reference["name"] == name(gateway)
        && reference["namespace"].as_str().unwrap_or(default_namespace) == namespace(gateway)
        && reference["kind"].as_str().is_none_or(|kind| kind == "Gateway")
        && reference["group"].as_str().is_none_or(|group| group == GROUP)
}

/// Returns the keys of the hosts that both the listener and the route serve.
fn common_hosts<'a>(listener: &'a spec::Listener, hostnames: &'a [String]) -> BTreeSet<&'a str> {
    let own = hosts::key(&listener.hostname);
    if hostnames.is_empty() {
        return [own].into();
    }
    hostnames.iter().filter_map(|hostname| hosts::intersection(own, hosts::key(hostname))).collect()
}
