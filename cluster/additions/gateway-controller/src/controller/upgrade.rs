//! Annotates the IngressClasses whose tables an earlier release has written, before the first plan overwrites those.

use super::{lookup::CacheLookup, reports::succeeded, watches::Watches};
use crate::plan::{Owners, Plan, Snapshot, ingress::upgrade, secrets::FORMAT, workload};
use api::well_known::SYSTEM_NAMESPACE;
use client::{
    Api, Recorder,
    upgrade::{Kept, complete},
};
use k8s_openapi::api::core::v1::Secret;
use kube::{
    ResourceExt,
    api::{Patch, PatchParams},
};
use serde_json::json;

/// Annotation of a table's Secret. It is not among the applied fields, so an earlier release keeps it.
const REFUSALS: &str = "trireme.io/refusals";
const EXPLANATION: &str = "The entries keep the hosts that namespaces share, and the servers of auth-url that may be in another \
    namespace. Remove those that you do not want";

/// Returns the owners for the first plan. `snapshot` has those of the stored tables.
pub async fn run(
    client: &kube::Client,
    watches: &Watches,
    mut snapshot: Snapshot,
    lookup: CacheLookup,
) -> Owners {
    let secrets = watches.secrets.iter().flat_map(|cache| cache.list_in(SYSTEM_NAMESPACE));
    let outdated = secrets.filter(|secret| {
        workload::is_managed(&secret.metadata)
            && secret.annotations().get(FORMAT.0).is_none_or(|format| format != FORMAT.1)
    });
    let refusals = |secret: &Secret| secret.annotations().get(REFUSALS).cloned().unwrap_or_default();
    let outdated = outdated.map(|secret| (secret.name_any(), refusals(&secret))).collect();
    upgrade::forget_refused(&mut snapshot.owners, &outdated);
    let owners = snapshot.owners.clone();
    let classes =
        tokio::task::spawn_blocking(move || upgrade::annotations(&snapshot, &lookup, &outdated)).await;
    let classes =
        classes.inspect_err(|error| tracing::error!(%error, "cannot find the hosts that namespaces share"));
    let recorder = Recorder::new(client.clone(), super::reports::COMPONENT, "");
    for (class, annotations) in classes.unwrap_or_default() {
        let kept = Kept { annotations, explanation: EXPLANATION.to_owned(), uses_status: false };
        let write = || kept.write(Api::all(client.clone()), &watches.classes, &recorder, &*class);
        complete("annotate an IngressClass", write).await;
    }
    owners
}

/// Stores the refusals of a plan for an upgrade after a rollback. Returns whether all writes succeeded.
pub async fn record_refusals(client: &kube::Client, watches: &Watches, plan: &Plan) -> bool {
    let api = Api::<Secret>::namespaced(client.clone(), SYSTEM_NAMESPACE);
    let mut is_complete = true;
    for (proxy, refusals) in &plan.refusals {
        let stored = watches.secrets.as_ref().and_then(|cache| cache.get(SYSTEM_NAMESPACE, proxy));
        let stored = stored.filter(|secret| workload::is_managed(&secret.metadata));
        if stored.is_some_and(|secret| secret.annotations().get(REFUSALS) != refusals.as_ref()) {
            let patch = Patch::Merge(json!({"metadata": {"annotations": {REFUSALS: refusals}}}));
            let written = api.patch(proxy, &PatchParams::default(), &patch).await;
            is_complete &= succeeded(written.map(drop), "record refused hosts");
        }
    }
    is_complete
}
