//! Finalizers of the controllers inside k3s. These end with the import, so the objects could never be deleted.

use std::collections::BTreeSet;

use api::json::{Value, remove, set, text, texts};
use api::meta;

/// Of Nodes and HelmCharts. Other finalizers with this prefix belong to programs that run in pods, such as Rancher.
const OWN: [&str; 3] = [
    "wrangler.cattle.io/node",
    "wrangler.cattle.io/managed-etcd-controller",
    "wrangler.cattle.io/on-helm-chart-remove",
];
/// Of ServiceLB, but also of cloud providers, which need it to delete their load balancers.
const LOAD_BALANCER: &str = "service.kubernetes.io/load-balancer-cleanup";

/// Removes these finalizers from all objects of a cluster.
pub fn remove_finalizers(objects: Vec<&mut Value>) {
    let balanced: BTreeSet<_> = objects.iter().filter_map(|object| balanced_service(object)).collect();
    for object in objects {
        let name = (text(object, "metadata.namespace").to_owned(), meta::name(object).to_owned());
        let is_own = |finalizer: &&str| {
            OWN.contains(finalizer) || (*finalizer == LOAD_BALANCER && balanced.contains(&name))
        };
        let (removed, kept): (Vec<_>, Vec<_>) = texts(object, "metadata.finalizers").partition(is_own);
        if removed.is_empty() {
            continue;
        }
        match Vec::from_iter(kept.into_iter().map(Value::from)) {
            kept if kept.is_empty() => drop(remove(object, "metadata.finalizers")),
            kept => set(object, "metadata.finalizers", kept),
        }
    }
}

/// Returns namespace and name of the Service for which ServiceLB has created this DaemonSet.
fn balanced_service(object: &Value) -> Option<(String, String)> {
    if object["kind"] != "DaemonSet" {
        return None;
    }
    let label = |key: &str| object["metadata"]["labels"][key].as_str().map(str::to_owned);
    label("svccontroller.k3s.cattle.io/svcnamespace").zip(label("svccontroller.k3s.cattle.io/svcname"))
}
