//! ResourceQuota: an object is created only if it fits into the quotas of its namespace. Its usage is charged in the
//! same transaction, so that two servers cannot both use the last of a quota.

use api::Status;
use api::formats::amounts::{Amounts, written};
use api::json::Value;
use api::pods::extended_resources::claim_prefix;
use api::writes::steps::track_update;
use kinds::admission::quota::{GroupResource, LimitedResource, charge_with, extended, uncovered};
use store::Op;

use crate::admission::Attributes;
use crate::write::{Stored, TxnAdditions, encoded};

/// Field manager of `status`, as in Kubernetes.
const MANAGER: &str = "kube-apiserver";

pub(crate) fn check(
    limited: &[LimitedResource],
    attributes: &Attributes<'_>,
    object: &Value,
    additions: &mut TxnAdditions,
) -> Result<(), Status> {
    let write = attributes.write;
    if !write.storage.namespaced || !matches!(write.subresource, None | Some("resize")) {
        return Ok(());
    }
    let of = GroupResource::new(&write.storage.group, &write.storage.plural);
    let prefix = format!("/core/resourcequotas/{}/", write.namespace);
    let quotas: Vec<Stored> =
        attributes.view.range(&prefix, None).map(Stored::parse).collect::<Result<_, _>>()?;
    if attributes.old.is_none() && !limited.is_empty() {
        let values: Vec<Value> = quotas.iter().map(|quota| quota.value.clone()).collect();
        if let Some(why) = uncovered(limited, &values, of, object) {
            return Err(attributes.forbid(why));
        }
    }
    // The spec of a claim never changes.
    let is_new_claim =
        of == GroupResource::new("resource.k8s.io", "resourceclaims") && attributes.old.is_none();
    let more =
        if is_new_claim && !quotas.is_empty() { extended_usage(attributes, object)? } else { Amounts::new() };
    for quota in quotas {
        let used = charge_with(&quota.value, of, object, attributes.old, &more).map_err(|refusal| {
            let name = object["metadata"]["name"].as_str().unwrap_or_default();
            let resource = write.resource;
            Status::forbidden(&resource.group, &resource.plural, name, refusal.to_string())
        })?;
        if let Some(used) = used {
            let mut next = quota.value.clone();
            next["status"]["used"] = written(&used);
            additions.ops.push(charged(attributes, &quota, next)?);
            additions.preconditions.push(quota.precondition());
        }
    }
    Ok(())
}

/// Returns the extended resources that a new ResourceClaim uses.
fn extended_usage(attributes: &Attributes<'_>, claim: &Value) -> Result<Amounts, Status> {
    let view = attributes.view;
    let namespace = attributes.namespace();
    let read_all = |prefix: &str| -> Result<Vec<Value>, Status> {
        view.range(prefix, None).map(|object| Stored::parse(object).map(|stored| stored.value)).collect()
    };
    let resource_name = |class: &Value| {
        let name = &class["metadata"]["name"];
        let resource = &class["spec"]["extendedResourceName"];
        Some((name.as_str()?.to_owned(), resource.as_str()?.to_owned()))
    };
    let names: extended::ResourceNames =
        read_all("/resource.k8s.io/deviceclasses/")?.iter().filter_map(resource_name).collect();
    let mut covering = None;
    if let Some((name, _)) = extended::owner(claim)
        && let Some(pod) = Stored::read(view, &format!("/core/pods/{namespace}/{name}"))?
    {
        let claims =
            read_all(&format!("/resource.k8s.io/resourceclaims/{namespace}/{}", claim_prefix(name)))?;
        covering = Some(pod.value).filter(|pod| extended::is_covered(claim, pod, &claims));
    }
    Ok(extended::usage(claim, &names, covering.as_ref()))
}

fn charged(attributes: &Attributes<'_>, quota: &Stored, mut next: Value) -> Result<Op, Status> {
    let served = attributes.handles.served.get();
    let quotas = served
        .resource_set
        .get("", "v1", "resourcequotas")
        .ok_or_else(|| Status::internal("resource quotas are not served"))?;
    track_update(quotas, Some("status"), Some(&quota.value), &mut next, MANAGER, jiff::Timestamp::now());
    Ok(Op::Put(encoded(quotas, quota.object.key.to_string(), &next)?))
}
