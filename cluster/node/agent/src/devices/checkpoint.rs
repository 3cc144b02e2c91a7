//! Checkpoint of the devices that pods hold. It survives restarts of the agent and of the machine, so that no device is
//! given to two pods, and every prepared claim is unprepared.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::atomic_file::{self, Durability, FileMode};
use k8s_openapi::api::core::v1::{Container, ContainerExtendedResourceRequest, ResourceClaim};
use parking_lot::Mutex;
use rules::resource_claims::is_request;
use serde::{Deserialize, Serialize};

use super::messages::{Claim, ContainerAllocateResponse, PreparedDevice};
use crate::common::blocking;

/// Content of the checkpoint file. Later releases may add fields.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct State {
    /// Resources for which a device plugin has ever registered.
    pub resources: BTreeSet<String>,
    pub allocations: Vec<Allocation>,
    pub claims: Vec<PreparedClaim>,
}

/// Devices of a device plugin for one container.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Allocation {
    pub pod_uid: String,
    pub container: String,
    pub resource: String,
    pub ids: Vec<String>,
    pub response: ContainerAllocateResponse,
    /// The plugin must be called before each start of the container.
    pub pre_start: bool,
}

/// ResourceClaim of one pod. Recorded before its drivers are called.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct PreparedClaim {
    pub pod_uid: String,
    /// Name in the pod's `spec.resourceClaims`; empty for the claim of its extended resources.
    pub entry: String,
    /// Requests of the claim that provide the extended resources of containers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mappings: Vec<ContainerExtendedResourceRequest>,
    pub claim: Claim,
    /// Devices by driver.
    pub devices: BTreeMap<String, Vec<PreparedDevice>>,
}

impl State {
    /// Returns the allocations of a container.
    pub fn allocations_of<'a>(
        &'a self,
        pod_uid: &'a str,
        container: &'a str,
    ) -> impl Iterator<Item = &'a Allocation> {
        self.allocations.iter().filter(move |held| held.pod_uid == pod_uid && held.container == container)
    }

    /// Returns the claims of a pod.
    pub fn claims_of<'a>(&'a self, pod_uid: &'a str) -> impl Iterator<Item = &'a PreparedClaim> {
        self.claims.iter().filter(move |held| held.pod_uid == pod_uid)
    }
}

impl PreparedClaim {
    /// Returns the devices that a container uses, each with its driver.
    pub fn devices_of(&self, container: &Container) -> Vec<(&String, &PreparedDevice)> {
        let references =
            || container.resources.iter().flat_map(|resources| resources.claims.iter().flatten());
        let is_used = |device: &PreparedDevice| {
            references().any(|reference| self.refers_to(reference, device))
                || self.resources_of(container, device).next().is_some()
        };
        self.all().filter(|(_, device)| is_used(device)).collect()
    }

    /// Returns the extended resources of a container that a device provides.
    pub fn resources_of<'a>(
        &'a self,
        container: &'a Container,
        device: &'a PreparedDevice,
    ) -> impl Iterator<Item = &'a String> {
        let own = self.mappings.iter().filter(move |mapping| mapping.container_name == container.name);
        own.filter(move |mapping| serves(device, &mapping.request_name)).map(|mapping| &mapping.resource_name)
    }

    /// Returns the devices of one item in a container's `resources.claims`, each with its driver.
    pub fn referenced_by(&self, reference: &ResourceClaim) -> Vec<(&String, &PreparedDevice)> {
        self.all().filter(|(_, device)| self.refers_to(reference, device)).collect()
    }

    fn all(&self) -> impl Iterator<Item = (&String, &PreparedDevice)> {
        self.devices.iter().flat_map(|(driver, devices)| devices.iter().map(move |device| (driver, device)))
    }

    fn refers_to(&self, reference: &ResourceClaim, device: &PreparedDevice) -> bool {
        let wanted = reference.request.as_deref().unwrap_or("");
        reference.name == self.entry && (wanted.is_empty() || serves(device, wanted))
    }
}

/// Returns whether a device belongs to a request. One without names of requests belongs to all.
fn serves(device: &PreparedDevice, wanted: &str) -> bool {
    device.request_names.is_empty() || device.request_names.iter().any(|request| is_request(wanted, request))
}

type Change = Box<dyn FnOnce(&mut State) + Send>;

pub struct Checkpoint {
    path: PathBuf,
    state: Mutex<Arc<State>>,
    /// Held while the file is written.
    writing: Mutex<()>,
}

impl Checkpoint {
    /// Reads the file, if it exists.
    pub fn open(path: &Path) -> io::Result<Arc<Checkpoint>> {
        let state = match std::fs::read(path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| {
                io::Error::other(format!(
                    "{error}: remove this file, then delete the pods that use devices of this node"
                ))
            })?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Arc::default(),
            Err(error) => return Err(error),
        };
        Ok(Arc::new(Checkpoint { path: path.to_owned(), state: Mutex::new(state), writing: Mutex::new(()) }))
    }

    pub fn state(&self) -> Arc<State> {
        self.state.lock().clone()
    }

    /// Applies a change when it is on disk.
    pub async fn update(
        self: &Arc<Self>,
        change: impl FnOnce(&mut State) + Send + 'static,
    ) -> Result<(), String> {
        let (this, change): (_, Change) = (self.clone(), Box::new(change));
        blocking::run(move || this.write(change))
            .await
            .map_err(|error| format!("write {}: {error}", self.path.display()))
    }

    fn write(&self, change: Change) -> io::Result<()> {
        let _writing = self.writing.lock();
        let mut state = State::clone(&self.state());
        change(&mut state);
        if state != *self.state() {
            atomic_file::write(
                &self.path,
                serde_json::to_vec(&state)?,
                FileMode::Ordinary,
                Durability::Durable,
            )?;
            *self.state.lock() = Arc::new(state);
        }
        Ok(())
    }
}
