//! BackendTLSPolicies.

use super::{
    objects::{GROUP, Kind, Lookup, Snapshot, name, namespace},
    references::Referrer,
    spec,
    status::{Condition, Problem, StatusUpdate, problem, shared_list},
};
use gateway::config::{Trust, UpstreamTls};
use jiff::Timestamp;
use kube::api::{DynamicObject, ObjectMeta};
use rustls_pki_types::ServerName;
use serde_json::json;
use std::{collections::BTreeMap, sync::Arc};

/// Limit of `status.ancestors`.
const ANCESTORS: usize = 16;

/// All policies, the oldest first.
pub struct Policies<'a>(Vec<Policy<'a>>);

struct Policy<'a> {
    object: &'a Arc<DynamicObject>,
    targets: Vec<spec::Target>,
    tls: Result<UpstreamTls, Problem>,
    unresolved: Option<Problem>,
    ignored: Vec<String>,
    /// Gateways that use a target, and whether an older policy has the same target.
    gateways: BTreeMap<(String, String), bool>,
}

impl<'a> Policies<'a> {
    pub fn new(snapshot: &'a Snapshot, lookup: &dyn Lookup) -> Self {
        let resolve = |object: &'a Arc<DynamicObject>| {
            let spec::Parsed { spec, ignored, .. } = spec::parse::<spec::BackendTls>(object);
            let namespace = namespace(&object.metadata);
            let referrer = Referrer { snapshot, lookup, kind: Kind::BackendTls, namespace };
            let (cas, unresolved) = referrer.cas(&spec.validation.ca_certificate_refs, "InvalidKind");
            let tls = settings(&spec.validation, cas, unresolved.as_ref());
            Policy { object, targets: spec.target_refs, tls, unresolved, ignored, gateways: BTreeMap::new() }
        };
        Self(snapshot.oldest_first(Kind::BackendTls).into_iter().map(resolve).collect())
    }

    /// Returns the settings for a port of a Service, and notes that the Gateway uses them. A policy for the port takes
    /// precedence over one for the Service. `Err` if the policy is invalid: the backend must not be used.
    pub fn apply(
        &mut self,
        gateway: &ObjectMeta,
        service: &ObjectMeta,
        port: Option<&str>,
    ) -> Result<Option<UpstreamTls>, ()> {
        let mut for_port = None;
        let mut for_service = None;
        let policies =
            self.0.iter_mut().filter(|policy| namespace(&policy.object.metadata) == namespace(service));
        for Policy { targets, tls, gateways, .. } in policies {
            for target in targets
                .iter()
                .filter(|t| t.group.is_empty() && t.kind == "Service" && t.name == name(service))
            {
                let winner = match target.section_name.as_deref() {
                    None => &mut for_service,
                    section if section == port => &mut for_port,
                    _ => continue,
                };
                let key = (namespace(gateway).to_owned(), name(gateway).to_owned());
                *gateways.entry(key).or_default() |= winner.is_some();
                winner.get_or_insert_with(|| tls.clone());
            }
        }
        for_port.or(for_service).transpose().map_err(drop)
    }

    pub fn statuses(&self, now: Timestamp) -> impl Iterator<Item = StatusUpdate> {
        self.0.iter().filter_map(move |policy| {
            let conflict = problem("Conflicted", "An older BackendTLSPolicy has the same target");
            let entries = policy.gateways.iter().take(ANCESTORS).map(|((namespace, name), has_conflict)| {
                let refusal = has_conflict.then_some(&conflict).or(policy.tls.as_ref().err());
                let mut conditions = vec![
                    Condition::unless("Accepted", refusal),
                    Condition::unless("ResolvedRefs", policy.unresolved.as_ref()),
                ];
                conditions.extend(Condition::ignored(&policy.ignored));
                (json!({"group": GROUP, "kind": "Gateway", "namespace": namespace, "name": name}), conditions)
            });
            shared_list(Kind::BackendTls, policy.object, &entries.collect::<Vec<_>>(), now)
        })
    }
}

fn settings(
    validation: &spec::Validation,
    cas: String,
    unresolved: Option<&Problem>,
) -> Result<UpstreamTls, Problem> {
    let trust = match validation.well_known.as_deref() {
        Some("System") => Trust::PublicCas,
        Some(other) => {
            return Err(problem(
                "Invalid",
                format!("wellKnownCACertificates {other} is not supported: use System"),
            ));
        }
        None if cas.is_empty() => {
            let message = unresolved.map_or("No CA certificate is given", |problem| &problem.message);
            return Err(problem("NoValidCACertificate", message));
        }
        None => Trust::Cas(cas.into()),
    };
    let server_name = validation.hostname.clone();
    if ServerName::try_from(server_name.as_str()).is_err() {
        return Err(problem("Invalid", format!("{server_name:?} is not a valid host name")));
    }
    let (uris, names): (Vec<_>, Vec<_>) =
        validation.subject_alt_names.iter().partition(|name| name.r#type == "URI");
    let names = names.into_iter().map(|name| name.hostname.clone()).collect();
    Ok(UpstreamTls {
        identity: None,
        server_name,
        trust,
        names,
        uris: uris.into_iter().map(|name| name.uri.clone()).collect(),
    })
}
