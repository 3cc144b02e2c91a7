//! Attaches routes to the listeners of a Gateway.

use super::{
    backend_tls::Policies,
    budget::Budget,
    builder::Builder,
    listeners::Listener,
    objects::{GROUP, Kind, Snapshot, name, namespace, precedence},
    references::Referrer,
    rules::{Converted, Converter},
    spec,
    status::{Condition, Problem, StatusUpdate, items, problem, shared_list},
};
use gateway::{config::files::json_bytes, hosts};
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

/// Attaches the routes that refer to a Gateway, as far as they fit into its table.
pub fn attach(routes: &mut [Route<'_>], parent: &mut Parent<'_, '_, '_>, budget: &mut Budget) {
    let gateway = parent.metadata;
    let routes: Vec<_> =
        routes.iter_mut().filter(|route| route.references(gateway).next().is_some()).collect();
    let admitted =
        budget.admit(&routes, |route| namespace(&route.object.metadata), |_, route| route.measure(parent));
    for (route, admitted) in routes.into_iter().zip(admitted) {
        match admitted {
            Ok(measured) => route.attach(parent, measured),
            Err(reason) => {
                let conditions =
                    vec![Condition::unless("Accepted", Some(&problem("UnsupportedValue", reason)))];
                route.parents.extend(
                    route.references(gateway).map(|reference| (reference.clone(), conditions.clone())),
                );
            }
        }
    }
}

/// A route, and the listeners that each of its references to a Gateway selects.
struct Measured {
    route: spec::Parsed<spec::Route>,
    selected: Vec<Result<Vec<usize>, Problem>>,
    /// Converted for a table of its own. That suffices for the status.
    converted: Converted,
}

impl<'a> Route<'a> {
    fn references<'g>(&self, gateway: &'g ObjectMeta) -> impl Iterator<Item = &'a Value> + use<'a, 'g> {
        let object: &'a DynamicObject = self.object;
        items(&object.data["spec"]["parentRefs"])
            .iter()
            .filter(move |r| refers_to(r, namespace(&object.metadata), gateway))
    }

    /// Without a builder, it uses that of the Gateway.
    fn convert(
        &self,
        route: &spec::Parsed<spec::Route>,
        parent: &mut Parent<'_, '_, '_>,
        builder: Option<&mut Builder>,
    ) -> Converted {
        let converter = Converter {
            referrer: Referrer {
                kind: self.kind,
                namespace: namespace(&self.object.metadata),
                ..parent.referrer
            },
            name: name(&self.object.metadata),
            gateway: parent.metadata,
            builder: builder.unwrap_or(&mut *parent.builder),
            policies: &mut *parent.policies,
            converted: Converted::default(),
        };
        converter.convert(route)
    }

    /// Also returns its bytes in the table, which has its entries once for each listener and host.
    fn measure(&self, parent: &mut Parent<'_, '_, '_>) -> (Measured, usize) {
        let route = spec::parse::<spec::Route>(self.object);
        let hostnames = &route.spec.hostnames;
        let selected: Vec<_> =
            self.references(parent.metadata).map(|r| self.select(r, hostnames, parent)).collect();
        let attached: BTreeSet<usize> = selected.iter().flatten().flatten().copied().collect();
        let copies: usize =
            attached.iter().map(|index| common_hosts(parent.listeners[*index].spec, hostnames).len()).sum();
        let mut own = Builder::new(hosts::Flavor::Gateway);
        let converted = self.convert(&route, parent, Some(&mut own));
        let bytes = json_bytes(&own.config)
            + (json_bytes(&converted.entries) + 300) * copies
            + converted.patterns.table_bytes();
        (Measured { route, selected, converted }, bytes)
    }

    /// Adds the route to the listeners of `parent` that it selects and that allow it.
    fn attach(&mut self, parent: &mut Parent<'_, '_, '_>, Measured { route, selected, converted }: Measured) {
        let attached: BTreeSet<usize> = selected.iter().flatten().flatten().copied().collect();
        let converted = if attached.is_empty() { converted } else { self.convert(&route, parent, None) };
        for index in attached {
            let listener = &mut parent.listeners[index];
            listener.attached_routes += usize::from(converted.refusal().is_none());
            for host in common_hosts(listener.spec, &route.spec.hostnames) {
                listener.table.entry(host.to_owned()).or_default().extend(converted.entries.iter().cloned());
            }
        }
        for (reference, selected) in self.references(parent.metadata).zip(selected) {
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
        let kind = self.kind.name();
        let namespace = namespace(&self.object.metadata);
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
