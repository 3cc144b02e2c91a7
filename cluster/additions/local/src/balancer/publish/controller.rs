//! Follows the Services of the cluster, and reports their host ports in conditions and events.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use client::{Api, Cache, EventType, Recorder};
use futures::{FutureExt, StreamExt};
use k8s_openapi::api::core::v1::Service;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use rules::published::{self, CONDITION};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::options::Options;
use super::plan::{ServiceName, Warning, plan};
use super::records::PORTS_FILE;
use super::table::PortTable;
use crate::balancer::namespace::Namespace;
use host::data_dir::KUBECONFIG_FILE;

/// Pause between two rounds, which limits the work that changing Services cause.
const PAUSE: Duration = Duration::from_millis(100);
/// Interval of retries, and of checks for new credentials.
const INTERVAL: Duration = Duration::from_secs(2);
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Publishes the Services of the cluster in `dir`, whose API is at `url`. Never returns.
pub async fn run(dir: PathBuf, url: String, options: Options, namespace: Arc<Namespace>) {
    let mut table = PortTable::restore(dir.join(PORTS_FILE), options, namespace).await;
    // `up` writes it after the servers have started, and again in each run.
    let kubeconfig = dir.join(KUBECONFIG_FILE);
    loop {
        let used = std::fs::read(&kubeconfig).ok();
        let is_current = || std::fs::read(&kubeconfig).ok() == used;
        match connect(&kubeconfig, &url) {
            Ok(client) => follow(client, &mut table, &is_current).await,
            Err(error) => tracing::info!("waiting for the kubeconfig to publish load balancers: {error:#}"),
        }
        while is_current() {
            sleep(PAUSE).await;
        }
    }
}

fn connect(kubeconfig: &Path, url: &str) -> Result<kube::Client> {
    let access = pki::Access::read(kubeconfig)?;
    Ok(client::connect(client::Endpoints {
        urls: vec![url.to_owned()],
        ca_pem: access.ca_pem.unwrap_or_default(),
        identity: access.client,
        has_slow_pings: true,
        ..Default::default()
    })?)
}

/// Reconciles the table for as long as the client's credentials are current.
async fn follow(client: kube::Client, table: &mut PortTable, is_current: &(impl Fn() -> bool + Sync)) {
    let builder = Cache::<Service>::builder(Api::all(client.clone())).consistent();
    let services = builder.trim(|service| service.metadata.annotations = None).start();
    let mut changes = services.changes();
    let recorder = Recorder::new(client.clone(), "local-balancer", "");
    let mut publisher = Publisher { client, services, recorder, reported: BTreeSet::new() };
    let mut is_due = true;
    while is_current() {
        if timeout(INTERVAL, publisher.services.current()).await.is_err() {
            continue;
        }
        if is_due {
            while let Some(Some(_)) = changes.next().now_or_never() {}
            is_due = !publisher.reconcile(table).await;
            sleep(PAUSE).await;
        }
        is_due |= timeout(INTERVAL, changes.next()).await.is_ok();
    }
}

struct Publisher {
    client: kube::Client,
    services: Cache<Service>,
    recorder: Recorder,
    /// Warnings of the last round.
    reported: BTreeSet<Warning>,
}

impl Publisher {
    /// Returns whether every step succeeded.
    async fn reconcile(&mut self, table: &mut PortTable) -> bool {
        let services = self.services.list();
        let (wanted, refusals) = plan(&services, &table.options);
        let (warnings, mut is_complete) = table.apply(&wanted).await;
        self.report(refusals.into_iter().chain(warnings).collect());
        let open = table.published();
        for service in services {
            let message =
                open.get(&ServiceName::from_service(&service)).map(|ports| published::message(ports));
            let Some(patch) = status_patch(&service, message) else { continue };
            if let Err(error) = self.write(&service, patch).await {
                tracing::info!(service = %service.name_any(), %error, "condition not written, retrying");
                is_complete = false;
            }
        }
        is_complete
    }

    fn report(&mut self, warnings: BTreeSet<Warning>) {
        for Warning { service, reason, message } in warnings.difference(&self.reported) {
            if let Some(object) = self.services.get(&service.namespace, &service.name) {
                self.recorder.event_for(&*object, EventType::Warning, reason, message);
            }
        }
        self.reported = warnings;
    }

    async fn write(&self, service: &Service, patch: Value) -> Result<()> {
        let api = Api::<Service>::namespaced(self.client.clone(), &service.namespace().unwrap_or_default());
        let name = service.name_any();
        timeout(WRITE_TIMEOUT, api.patch_status(&name, &PatchParams::default(), &Patch::Merge(patch)))
            .await??;
        Ok(())
    }
}

/// Returns the patch that gives the condition this message, or removes it. `None` if nothing changes.
fn status_patch(service: &Service, message: Option<String>) -> Option<Value> {
    if published::condition(service).map(|old| &old.message) == message.as_ref() {
        return None;
    }
    let old = service.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let mut conditions: Vec<Value> = old.filter(|old| old.type_ != CONDITION).map(|old| json!(old)).collect();
    let now = format!("{:.0}", jiff::Timestamp::now());
    conditions.extend(message.map(|message| {
        json!({"type": CONDITION, "status": "True", "reason": "Listening", "message": message, "lastTransitionTime": now})
    }));
    Some(
        json!({"metadata": {"resourceVersion": service.metadata.resource_version}, "status": {"conditions": conditions}}),
    )
}
