//! Objects that every cluster has. Idempotent: runs at every start, and concurrently on several replicas. Changes by
//! users are kept, except that missing rules are added to default roles, and that the objects which the cluster cannot
//! work without are created again when they are deleted.

mod kubeadm;
mod objects;
mod reconcile;

use std::net::IpAddr;
use std::time::Duration;

use api::json::{Value, text};
use api::{Status, User};
use futures::future::try_join_all;
use kinds::api_objects::flow_control::bootstrap::{mandatory, suggested};
use store::AlignedTimer;

use crate::authz::bootstrap_objects;
use crate::config::Config;
use crate::health::{Startup, Step};
use registry::pipeline::{Writer, server_write};

/// Maximum number of objects created concurrently.
const MAX_CONCURRENT_CREATES: usize = 16;
/// Interval at which deleted objects are created again.
const REPAIR_INTERVAL: Duration = Duration::from_secs(10);

/// Returns the DNS names and IP addresses of the serving certificate.
pub(crate) fn serving_names(cfg: &Config) -> Vec<String> {
    let domain = &cfg.cluster_domain;
    let mut names: Vec<String> =
        ["kubernetes", "kubernetes.default", "kubernetes.default.svc", "localhost", "127.0.0.1", "::1"]
            .map(str::to_owned)
            .to_vec();
    names.push(format!("kubernetes.default.svc.{domain}"));
    names.push(cfg.name.clone());
    names.push(cfg.api_service_ip().to_string());
    names.push(host_of(&cfg.advertise).to_owned());
    if !cfg.listen.ip().is_unspecified() {
        names.push(cfg.listen.ip().to_string());
    }
    names.extend(cfg.extra_names.iter().cloned());
    names.retain(|n| n.parse::<IpAddr>().is_ok() || is_dns_name(n));
    names.sort();
    names.dedup();
    names
}

fn is_dns_name(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'.')
}

/// Returns the host of `host:port`.
pub(crate) fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

/// Creates missing objects.
pub(crate) async fn run(cfg: &Config, writer: &Writer, startup: &Startup) -> Result<(), Status> {
    // `kube-system` is created after these objects and can never be deleted, so its absence shows a new cluster.
    if writer.store.fresh_view().await?.get("/core/namespaces/kube-system").is_none() {
        ensure_all(writer, &objects::only_in_new_cluster(cfg)).await?;
    }
    // Namespaces must exist before the objects in them.
    ensure_all(writer, &objects::namespaces(cfg)).await?;
    startup.finish(Step::SystemNamespaces);
    ensure_all(writer, &objects::required(cfg)).await?;
    startup.finish(Step::RequiredObjects);
    ensure_all(writer, &objects::optional(cfg)).await?;
    ensure_all(writer, &roles_and_bindings(cfg)).await?;
    // A feature must not keep the server from starting. `repair` tries again.
    if let Err(status) = ensure_all(writer, &cfg.extensions.objects).await {
        tracing::warn!("cannot create the kinds and roles of an extension: {status}");
    }
    startup.finish(Step::DefaultRoles);
    // Suggested objects before mandatory ones, as in Kubernetes: a priority level must exist before the flow schemas that
    // refer to it.
    ensure_all(writer, &suggested()).await?;
    ensure_all(writer, &mandatory()).await?;
    startup.finish(Step::DefaultFlowSchemas);
    // ConfigMaps may need a data key that waits for another server. `repair` then creates them.
    if cfg.encryption_config.is_none() {
        ensure_all(writer, &kubeadm::config_maps(cfg)).await?;
    }
    Ok(())
}

/// Returns the RBAC objects. A standalone server has only those of kube-apiserver.
fn roles_and_bindings(cfg: &Config) -> Vec<(&'static str, Value)> {
    let is_added = |name: &str| {
        ["trireme:", "kubeadm:", "system:controller:local-path"].iter().any(|start| name.starts_with(start))
    };
    let mut all = bootstrap_objects();
    all.retain(|(_, object)| {
        !(cfg.is_standalone && object["metadata"]["name"].as_str().is_some_and(is_added))
    });
    all
}

/// Creates the system namespaces, the required objects and those of extensions again when they are missing. A controller does that for
/// priority and fairness. Never returns.
pub(crate) async fn repair(cfg: &Config, writer: &Writer) {
    let timer = AlignedTimer::from_host_clock();
    let all = [objects::namespaces(cfg), objects::required(cfg), kubeadm::config_maps(cfg)].concat();
    let added = &cfg.extensions.objects;
    loop {
        timer.tick(REPAIR_INTERVAL).await;
        // Servers of two releases must not keep revising each other's definitions.
        let view = writer.store.local_view().await.ok();
        let missing = Vec::from_iter(added.iter().filter(|(plural, object)| {
            let group = text(object, "apiVersion").split('/').next().unwrap_or_default();
            let key = format!("/{group}/{plural}/{}", text(object, "metadata.name"));
            view.as_ref().is_some_and(|view| view.get(&key).is_none())
        }));
        drop(view);
        for (plural, object) in all.iter().chain(missing) {
            if let Err(status) = ensure(writer, plural, object).await {
                let name = object["metadata"]["name"].as_str();
                tracing::warn!(resource = plural, name, "cannot create a missing system object: {status}");
            }
        }
    }
}

async fn ensure_all(writer: &Writer, batch: &[(&'static str, Value)]) -> Result<(), Status> {
    for chunk in batch.chunks(MAX_CONCURRENT_CREATES) {
        let mut jobs = Vec::with_capacity(chunk.len());
        for (plural, object) in chunk {
            jobs.push(ensure(writer, plural, object));
        }
        try_join_all(jobs).await?;
    }
    Ok(())
}

async fn ensure(writer: &Writer, plural: &'static str, object: &Value) -> Result<(), Status> {
    let (group, version) = match object["apiVersion"].as_str().unwrap_or_default().split_once('/') {
        Some((group, version)) => (group.to_owned(), version.to_owned()),
        None => (String::new(), "v1".to_owned()),
    };
    let serving = writer.served.get();
    let Some(resource) = serving.resource_set.get(&group, &version, plural) else {
        return Err(Status::internal(format!("{group}/{version} {plural} is not served")));
    };
    let text = |field: &str| object["metadata"][field].as_str().unwrap_or_default().to_owned();
    let namespace = text("namespace");
    let name = text("name");
    let user = User::server();
    let write = server_write(resource, &namespace, &user);
    if writer.store.local_view().await?.get(&write.key(&name)).is_some() {
        return reconcile::reconcile_existing(writer, &write, &name, object).await;
    }
    match writer.create(&write, object.clone()).await {
        Ok(_) => Ok(()),
        // Another replica created it first.
        Err(status) if status.reason == "AlreadyExists" => Ok(()),
        Err(status) => {
            // Two replicas may have requested the same address or port for the same Service.
            let exists = writer.store.fresh_view().await?.get(&write.key(&name)).is_some();
            if exists { Ok(()) } else { Err(status) }
        }
    }
}
