//! Caches of API objects, with copies in the data directory for a start without a server.

use std::path::Path;

use client::{Api, Cache};
use k8s_openapi::api::core::v1::{Pod, Service};

use crate::pod_settings::env;

/// Cache of the Services, for the service environment variables of containers and the wait for proxies.
pub fn follow_services(client: &kube::Client, data_dir: &Path) -> Cache<Service> {
    let api = Api::<Service>::all(client.clone());
    let copy = data_dir.join("cluster/service-variables.json");
    Cache::builder(api).trim(env::trim_service).keep_in(copy).start()
}

/// Cache of the pods bound to a node.
pub fn follow_pods(client: &kube::Client, node_name: &str, data_dir: &Path) -> Cache<Pod> {
    let api = Api::<Pod>::all(client.clone());
    Cache::builder(api)
        .fields(&format!("spec.nodeName={node_name}"))
        // An old list could start a pod that runs elsewhere by now.
        .consistent()
        .keep_in(data_dir.join("cluster/pods.json"))
        .start()
}
