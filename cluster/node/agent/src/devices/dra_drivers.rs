//! DRA drivers of this node: registration, calls, and the ResourceSlices that removed drivers leave behind.

use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use client::Api;
use grpc::Code;
use k8s_openapi::api::resource::v1::ResourceSlice;
use kube::api::{DeleteParams, ListParams};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::dra_health::DraHealth;
use super::messages::{Claim, Claims, PrepareResponse, PreparedDevice, UnprepareResponse};
use crate::common::plugin_registry::{PluginHandler, PluginInfo, RegistrationError};

const CALL_TIMEOUT: Duration = Duration::from_secs(45);
/// Time for a driver to restart before its ResourceSlices are deleted.
const RESTART_TIME: Duration = Duration::from_secs(30);

/// Version of the drivers' API, with its methods.
struct Service {
    name: &'static str,
    prepare: &'static str,
    unprepare: &'static str,
}

static SERVICES: [Service; 2] = [
    Service {
        name: "v1.DRAPlugin",
        prepare: "/k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin/NodePrepareResources",
        unprepare: "/k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin/NodeUnprepareResources",
    },
    Service {
        name: "v1beta1.DRAPlugin",
        prepare: "/k8s.io.kubelet.pkg.apis.dra.v1beta1.DRAPlugin/NodePrepareResources",
        unprepare: "/k8s.io.kubelet.pkg.apis.dra.v1beta1.DRAPlugin/NodeUnprepareResources",
    },
];

/// Process of a driver. During a rolling update there are two.
#[derive(Clone)]
struct Instance {
    driver: String,
    registration: PathBuf,
    endpoint: PathBuf,
    service: &'static Service,
}

/// Drivers whose ResourceSlices are kept. Each removed one has its own deadline, which other drivers do not move.
#[derive(Default)]
struct KeptDrivers(BTreeMap<String, Option<Instant>>);

impl KeptDrivers {
    fn update<'d>(&mut self, registered: impl IntoIterator<Item = &'d str>, now: Instant) {
        self.0.retain(|_, deadline| *deadline.get_or_insert(now + RESTART_TIME) > now);
        self.0.extend(registered.into_iter().map(|driver| (driver.to_owned(), None)));
    }

    fn next_deadline(&self) -> Option<Instant> {
        self.0.values().flatten().min().copied()
    }

    /// Returns the field selector for the ResourceSlices of all other drivers.
    fn stale_selector(&self, node: &str) -> String {
        let others: String = self.0.keys().map(|driver| format!(",spec.driver!={driver}")).collect();
        format!("spec.nodeName={node}{others}")
    }
}

/// Registered drivers.
#[derive(Default)]
pub struct DraDrivers {
    /// The newest instance is the last.
    instances: watch::Sender<Vec<Instance>>,
    pub health: DraHealth,
}

impl DraDrivers {
    /// Checks that a driver is registered.
    pub fn check(&self, driver: &str) -> Result<(), String> {
        let is_registered = self.instances.borrow().iter().any(|instance| instance.driver == driver);
        if is_registered { Ok(()) } else { Err(format!("DRA driver {driver} is not registered")) }
    }

    pub async fn prepare(&self, driver: &str, claim: &Claim) -> Result<Vec<PreparedDevice>, String> {
        let mut response: PrepareResponse = self.call(driver, |service| service.prepare, claim).await?;
        match response.claims.remove(&claim.uid) {
            Some(result) if result.error.is_empty() => Ok(result.devices),
            Some(result) => {
                Err(format!("NodePrepareResources failed for ResourceClaim {}: {}", claim.name, result.error))
            }
            None => Err(format!("NodePrepareResources skipped ResourceClaim {}", claim.name)),
        }
    }

    pub async fn unprepare(&self, driver: &str, claim: &Claim) -> Result<(), String> {
        let response: UnprepareResponse = self.call(driver, |service| service.unprepare, claim).await?;
        match response.claims.get(&claim.uid) {
            Some(result) if result.error.is_empty() => Ok(()),
            Some(result) => Err(format!(
                "NodeUnprepareResources failed for ResourceClaim {}: {}",
                claim.name, result.error
            )),
            None => Err(format!("NodeUnprepareResources skipped ResourceClaim {}", claim.name)),
        }
    }

    /// Calls the newest instance of a driver that is available.
    async fn call<A: prost::Message + Default + 'static>(
        &self,
        driver: &str,
        method: fn(&Service) -> &'static str,
        claim: &Claim,
    ) -> Result<A, String> {
        let mut instances = self.instances.borrow().clone();
        instances.retain(|instance| instance.driver == driver);
        while let Some(instance) = instances.pop() {
            let request = Claims { claims: vec![claim.clone()] };
            match grpc::Client::new(&instance.endpoint)
                .call(method(instance.service), request, CALL_TIMEOUT)
                .await
            {
                Err(error) if error.code == Code::Unavailable && !instances.is_empty() => {}
                result => return result.map_err(|error| format!("DRA driver {driver}: {error}")),
            }
        }
        Err(format!("DRA driver {driver} is not registered"))
    }

    /// Deletes the ResourceSlices of drivers that are not registered, so that no pod is scheduled for their devices.
    /// Never returns.
    pub async fn delete_stale_slices(&self, client: kube::Client, node: &str) {
        let api = Api::<ResourceSlice>::all(client);
        let mut changes = self.instances.subscribe();
        let mut kept = KeptDrivers::default();
        // Drivers from before the agent's start get the same time to register.
        let mut due = Some(Instant::now() + RESTART_TIME);
        loop {
            let now = Instant::now();
            kept.update(changes.borrow_and_update().iter().map(|instance| instance.driver.as_str()), now);
            if due.take_if(|due| *due <= now).is_some() {
                let stale = ListParams::default().fields(&kept.stale_selector(node));
                if let Err(error) = api.delete_collection(&DeleteParams::default(), &stale).await {
                    tracing::debug!(%error, "ResourceSlices of removed drivers not deleted, retrying");
                    due = Some(Instant::now() + RESTART_TIME);
                }
            }
            due = due.or(kept.next_deadline());
            tokio::select! {
                // The sender is part of `self`. A driver may have come and gone since the last update.
                _ = changes.changed() => due = due.or(Some(Instant::now() + RESTART_TIME)),
                () = sleep_until(due.unwrap_or(now)), if due.is_some() => {}
            }
        }
    }
}

#[async_trait]
impl PluginHandler for DraDrivers {
    fn plugin_type(&self) -> &'static str {
        "DRAPlugin"
    }

    async fn register(&self, socket: &Path, plugin: &PluginInfo) -> Result<(), RegistrationError> {
        let versions = &plugin.supported_versions;
        let Some(service) = SERVICES.iter().find(|service| versions.iter().any(|name| name == service.name))
        else {
            let reason = format!(
                "services {versions:?} are not supported: v1.DRAPlugin or v1beta1.DRAPlugin is required"
            );
            return Err(RegistrationError::Refused(reason));
        };
        let driver = plugin.name.clone();
        let endpoint = PathBuf::from(&plugin.endpoint);
        self.instances.send_modify(|instances| {
            instances.retain(|instance| instance.registration != socket);
            instances.push(Instance { driver, registration: socket.to_owned(), endpoint, service });
        });
        Ok(())
    }

    async fn follow(&self, plugin: &PluginInfo) {
        self.health.follow(&plugin.name, Path::new(&plugin.endpoint)).await;
    }

    async fn retain(&self, sockets: &HashSet<PathBuf>) -> bool {
        self.instances.send_if_modified(|instances| {
            instances.extract_if(.., |instance| !sockets.contains(&instance.registration)).count() > 0
        });
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restarting_driver_does_not_keep_the_slices_of_a_removed_one() {
        let start = Instant::now();
        let mut kept = KeptDrivers::default();
        kept.update(["removed", "restarting"], start);
        kept.update(["restarting"], start);
        kept.update([], start + RESTART_TIME / 2);
        assert_eq!(kept.next_deadline(), Some(start + RESTART_TIME));
        kept.update([], start + RESTART_TIME);
        assert_eq!(kept.stale_selector("n"), "spec.nodeName=n,spec.driver!=restarting");
        kept.update(["restarting"], start + RESTART_TIME);
        assert_eq!(kept.next_deadline(), None);
    }
}
