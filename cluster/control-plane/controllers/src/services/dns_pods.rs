//! Gives the cluster DNS a pod on each node whose agent asks for one, and makes these pods the endpoints of the Service
//! `kube-dns`. Network add-ons need that. The pods only wait: the DNS process of each node listens in their network namespace.

use crate::{
    common::{
        api_errors::{has_status_code, ignore_not_found},
        objects::{api_in, labels, uid_precondition},
    },
    context::ControllerContext,
    controller::{Controller, mapped_keys, run_controller},
};
use api::well_known::SYSTEM_NAMESPACE;
use client::{Api, ObjectKey};
use k8s_openapi::api::{
    apps::v1::DaemonSet,
    core::v1::{Node, Pod, Service},
};
use kube::api::{Patch, PatchParams, PostParams};
use rules::nodes::{DNS_DAEMON_SET, DNS_POD_LABEL, KUBELET_LABEL};
use serde_json::{Value, json};
use std::{sync::Arc, time::Duration};

const SERVICE: &str = "kube-dns";
/// Label by which the Service and the usual policy rules select the pods. Its value is the name of the Service.
const APP_LABEL: &str = "k8s-app";
/// Time for which a deleted pod still answers, so that other service proxies can remove it.
const DRAIN_SECONDS: u32 = 5;

pub(crate) async fn run(context: ControllerContext) {
    let caches = &context.caches;
    let key = || ObjectKey::new(SYSTEM_NAMESPACE, DNS_DAEMON_SET);
    let nodes = mapped_keys(&caches.nodes, move |change| {
        let asks = |node: &Option<Arc<Node>>| node.as_deref().is_some_and(asks_for_pod);
        (asks(&change.old) != asks(&change.new)).then(key)
    });
    let sets = mapped_keys(&caches.daemon_sets, move |change| (change.key == key()).then(key));
    let services = mapped_keys(&caches.services, move |change| {
        (change.key == ObjectKey::new(SYSTEM_NAMESPACE, SERVICE)).then(key)
    });
    run_controller(context.clone(), DnsPods { context }, vec![nodes, sets, services]).await;
}

fn asks_for_pod(node: &Node) -> bool {
    labels(&node.metadata).contains_key(DNS_POD_LABEL)
}

struct DnsPods {
    context: ControllerContext,
}

impl Controller for DnsPods {
    fn name(&self) -> &'static str {
        "dns_pods"
    }

    async fn reconcile(&self, _: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let caches = &self.context.caches;
        let api: Api<DaemonSet> = api_in(&self.context.client, SYSTEM_NAMESPACE);
        let existing = caches.daemon_sets.get(SYSTEM_NAMESPACE, DNS_DAEMON_SET);
        if caches.nodes.list().iter().any(|node| asks_for_pod(node)) {
            if existing.is_none() {
                match api.create(&PostParams::default(), &daemon_set()).await {
                    Ok(created) => caches.daemon_sets.record_write(created),
                    Err(error) if has_status_code(&error, 409) => {}
                    Err(error) => return Err(error),
                }
            }
            self.change_selector(json!({}), json!({ APP_LABEL: SERVICE })).await?;
        } else if let Some(existing) = existing {
            if !caches.pods.list_in(SYSTEM_NAMESPACE).iter().any(|pod| is_other_server(pod)) {
                self.change_selector(json!({ APP_LABEL: SERVICE }), Value::Null).await?;
            }
            ignore_not_found(api.delete(DNS_DAEMON_SET, &uid_precondition(&existing.metadata)).await)?;
        }
        Ok(None)
    }
}

impl DnsPods {
    /// Leaves any other selector than `old` as it is.
    async fn change_selector(&self, old: Value, new: Value) -> Result<(), kube::Error> {
        let services = &self.context.caches.services;
        let Some(service) = services.get(SYSTEM_NAMESPACE, SERVICE) else { return Ok(()) };
        if json!(service.spec.as_ref().and_then(|spec| spec.selector.clone()).unwrap_or_default()) == old {
            let api: Api<Service> = api_in(&self.context.client, SYSTEM_NAMESPACE);
            let revision = &service.metadata.resource_version;
            let patch = json!({ "metadata": { "resourceVersion": revision }, "spec": { "selector": new } });
            services.record_write(api.patch(SERVICE, &PatchParams::default(), &Patch::Merge(patch)).await?);
        }
        Ok(())
    }
}

/// Returns whether the pod is one of another cluster DNS, such as CoreDNS.
fn is_other_server(pod: &Pod) -> bool {
    let labels = labels(&pod.metadata);
    labels.get(APP_LABEL).is_some_and(|app| app == SERVICE) && !labels.contains_key(DNS_POD_LABEL)
}

/// Its pods meet the Pod Security Standard `restricted`.
fn daemon_set() -> DaemonSet {
    let labels = json!({ APP_LABEL: SERVICE, DNS_POD_LABEL: "true" });
    // Kubelets do not have the image.
    let terms = json!([{ "matchExpressions": [
        { "key": DNS_POD_LABEL, "operator": "Exists" }, { "key": KUBELET_LABEL, "operator": "DoesNotExist" },
    ] }]);
    let pod = json!({
        "affinity": { "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": terms } } },
        "tolerations": [{ "operator": "Exists" }],
        "priorityClassName": "system-node-critical",
        "automountServiceAccountToken": false, "enableServiceLinks": false, "dnsPolicy": "Default",
        "securityContext": { "runAsNonRoot": true, "runAsUser": 65534, "seccompProfile": { "type": "RuntimeDefault" } },
        "containers": [{
            "name": "pause", "image": "trireme/pause", "imagePullPolicy": "Never",
            "ports": [
                { "name": "dns", "containerPort": 53, "protocol": "UDP" },
                { "name": "dns-tcp", "containerPort": 53, "protocol": "TCP" },
            ],
            "readinessProbe": { "tcpSocket": { "port": 53 }, "periodSeconds": 2, "timeoutSeconds": 5 },
            "lifecycle": { "preStop": { "sleep": { "seconds": DRAIN_SECONDS } } },
            "securityContext": {
                "allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true, "capabilities": { "drop": ["ALL"] },
            },
        }],
    });
    let set = json!({
        "metadata": { "name": DNS_DAEMON_SET, "namespace": SYSTEM_NAMESPACE, "labels": labels },
        "spec": {
            "selector": { "matchLabels": labels },
            "updateStrategy": { "type": "RollingUpdate", "rollingUpdate": { "maxSurge": 1, "maxUnavailable": 0 } },
            "template": { "metadata": { "labels": labels }, "spec": pod },
        },
    });
    serde_json::from_value(set).expect("the fields are those of a DaemonSet")
}
