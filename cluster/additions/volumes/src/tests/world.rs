//! The cluster of the model: two servers with a target each, three nodes, and one claim.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use api::annotations::RESTORED_CLAIMS;
use client::{ObjectKey, Recorder};
use controllers::Controller;
use fake_api::FakeApi;
use k8s_openapi::api::core::v1::PersistentVolume;
use rules::volume_transfer::{self, Phase, Place, Transfer, place_of, set_node};
use rules::volumes::{LOCAL_PROVISIONER, PROVISIONED_BY, annotate};
use serde_json::{Value, json};

use super::machines::{self, Directory, Shared};
use crate::backups::{self, Membership, Relay, ServerState, Worker};
use crate::objects::identify;
use crate::testing::{self, object};
use crate::transfers::{TransferRequest, VolumeTransfers, search, update};

/// The collections that a backup of the servers has, besides the nodes.
const STORED: [&str; 4] = [
    "/api/v1/namespaces",
    "/api/v1/persistentvolumes",
    "/api/v1/persistentvolumeclaims",
    "/apis/trireme.io/v1/volumerepositories",
];
/// Reconciliations after which a transfer is cancelled. Its own limits need minutes of the wall clock.
const PATIENCE: usize = 24;

pub struct World {
    pub root: tempfile::TempDir,
    pub api: FakeApi,
    pub machines: Shared,
    pub servers: BTreeMap<String, Arc<ServerState>>,
    /// The Node objects.
    pub nodes: Vec<String>,
    /// Name of the claim's volume.
    pub volume: String,
    /// Number of restores of the servers.
    restores: u32,
    /// The last number in a name or in a write.
    counter: u64,
}

impl World {
    pub async fn new() -> World {
        let (root, api) = (tempfile::tempdir().unwrap(), FakeApi::default());
        let (machines, servers, nodes, restores, counter) = Default::default();
        let mut world = World { root, api, machines, servers, nodes, volume: "v".into(), restores, counter };
        world.connect().await;
        (0..3).for_each(|_| world.add_node());
        let place = Place { node: world.nodes[0].clone(), directory: "v".into() };
        let mut volume: PersistentVolume = object(json!({
            "metadata": {"name": "v", "annotations": {PROVISIONED_BY: LOCAL_PROVISIONER}},
            "spec": {"local": {"path": "/volumes/v"}, "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"],
                "volumeMode": "Filesystem", "persistentVolumeReclaimPolicy": "Retain"},
            "status": {"phase": "Bound"},
        }));
        set_node(&mut volume, &object(json!({"metadata": {"name": place.node}})));
        world.machines.lock().directories.insert(place, Directory::default());
        world.bind(volume, true);
        for _ in 0..2 {
            let name = format!("s{}", world.next_number());
            world.start_server(&name).await;
        }
        world
    }

    pub fn next_number(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    async fn connect(&mut self) {
        self.api = testing::api().await;
        let machines = self.machines.clone();
        self.api.intercept(move |request| machines::respond(&machines, request));
        let machines = self.machines.clone();
        testing::run_jobs(&self.api, move |place, request| machines::run_job(&machines, &place, request));
    }

    pub fn add_node(&mut self) {
        let name = format!("n{}", self.next_number());
        self.nodes.push(name.clone());
        self.set_ready(&name, true);
    }

    pub fn set_ready(&self, node: &str, is_ready: bool) {
        let down = &mut self.machines.lock().down;
        down.remove(node);
        down.extend((!is_ready).then(|| node.to_owned()));
        let ready = json!({"type": "Ready", "status": if is_ready { "True" } else { "Unknown" }});
        self.api.put(&format!("/api/v1/nodes/{node}"), json!({"status": {"conditions": [ready]}}));
    }

    pub fn up_nodes(&self) -> Vec<String> {
        self.nodes.iter().filter(|node| !self.machines.lock().down.contains(*node)).cloned().collect()
    }

    /// Stores a volume with a new claim: that of another tenant, or else one that undo has restored.
    pub fn bind(&mut self, mut volume: PersistentVolume, is_new_tenant: bool) {
        let (number, old) =
            (self.next_number(), volume.spec.as_ref().unwrap().claim_ref.clone().unwrap_or_default());
        let namespace = if is_new_tenant { format!("tenant-{number}") } else { old.namespace.unwrap() };
        let uid = format!("claim-{number}");
        if is_new_tenant {
            self.api.put(&format!("/api/v1/namespaces/{namespace}"), json!({"metadata": {"uid": namespace}}));
        } else {
            annotate(&mut volume.metadata, RESTORED_CLAIMS, &format!("{} {uid}", old.uid.unwrap()));
        }
        self.api.put(
            &format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/data"),
            json!({"metadata": {"uid": uid}}),
        );
        volume.spec.as_mut().unwrap().claim_ref =
            Some(object(json!({"namespace": namespace, "name": "data", "uid": uid})));
        self.volume = volume.metadata.name.clone().unwrap();
        self.api.put(&self.volume_path(), json!(volume));
    }

    pub fn volume_path(&self) -> String {
        format!("/api/v1/persistentvolumes/{}", self.volume)
    }

    pub fn read_volume(&self) -> PersistentVolume {
        object(self.api.get(&self.volume_path()).unwrap())
    }

    /// Returns the directory of the volume, if a pod could start on it.
    pub fn usable_directory(&self) -> Option<(Place, Directory)> {
        let (place, machines) = (place_of(&self.read_volume())?, self.machines.lock());
        let directory = machines
            .directories
            .get(&place)
            .filter(|directory| directory.seal.is_none() && !machines.down.contains(&place.node))?;
        Some((place, directory.clone()))
    }

    /// Returns the mount point of all targets.
    pub fn disk(&self) -> PathBuf {
        self.root.path().join("disk")
    }

    pub async fn start_server(&mut self, name: &str) {
        let (machines, restores) = (self.machines.clone(), self.restores);
        let membership = move || Membership {
            ids: machines.lock().relays.keys().map(|name| format!("{name} {restores}")).collect(),
            was_restored: restores > 0,
            ..Membership::default()
        };
        let mut state =
            testing::server_state(&self.api, (name, &self.disk().join(name)), Some(100), membership);
        (state.worker, state.volumes.is_private) = (Worker::Thread, true);
        state.synced().await;
        let (state, relay) = (Arc::new(state), Relay::default());
        relay.open(&state);
        self.machines.lock().relays.insert(name.to_owned(), relay);
        self.servers.insert(name.to_owned(), state);
    }

    pub fn save(&self) -> Vec<(&'static str, Value)> {
        STORED
            .into_iter()
            .flat_map(|path| self.api.list(path).into_iter().map(move |object| (path, object)))
            .collect()
    }

    pub async fn restore_servers(&mut self, saved: &[(&str, Value)]) {
        self.restores += 1;
        self.connect().await;
        for (collection, stored) in saved {
            let name = stored["metadata"]["name"].as_str().unwrap();
            let path = match stored["metadata"]["namespace"].as_str() {
                Some(namespace) => format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/{name}"),
                None => format!("{collection}/{name}"),
            };
            self.api.put(&path, stored.clone());
        }
        let up = self.up_nodes();
        self.nodes.iter().for_each(|node| self.set_ready(node, up.contains(node)));
        for name in Vec::from_iter(self.servers.keys().cloned()) {
            self.start_server(&name).await;
        }
    }

    fn controller(&self) -> VolumeTransfers {
        let (state, client) = (self.servers.values().next().unwrap().clone(), self.api.client());
        VolumeTransfers {
            recorder: Recorder::new(client.clone(), "model", "model"),
            state,
            client,
            pods: Box::new(|_, _| Vec::new()),
        }
    }

    /// Lets the caches and the jobs catch up. The paused clock advances only when nothing else can.
    pub async fn wait(&self) {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }

    /// Does what the servers do on their own. Returns the phase of the volume's last transfer.
    pub async fn settle(&self) -> Option<Phase> {
        self.wait().await;
        let controller = self.controller();
        for adopting in search(&controller.state, &controller.client).await.0 {
            self.api.put(&self.volume_path(), json!(adopting));
        }
        let phase = self.finish_transfer().await;
        identify(&controller.state, &controller.client, &self.read_volume()).await.unwrap();
        for state in self.servers.values() {
            // An absent target is no reason to stop.
            let _is_read = backups::refresh(state, std::slice::from_ref(&self.volume)).await.is_ok();
            self.wait().await;
        }
        phase
    }

    /// Runs a transfer to its end, and returns whether it has succeeded.
    pub async fn transfer(&self, request: &TransferRequest) -> bool {
        let seen = self.read_volume();
        update(&self.api.client(), &self.volume, |current| request.record(current, &seen)).await.is_ok()
            && self.finish_transfer().await == Some(Phase::Done)
    }

    /// Also acts as the scheduler.
    pub async fn finish_transfer(&self) -> Option<Phase> {
        let controller = self.controller();
        for round in 0..2 * PATIENCE {
            let mut volume = self.read_volume();
            let before = Transfer::read(&volume)?;
            if before.phase == Phase::Placing {
                let up = self.up_nodes();
                let source_node = before.from.clone().map(|from| from.node).filter(|node| up.contains(node));
                let to_node = before.to_node.clone().or(source_node).or(up.first().cloned());
                Transfer { phase: Phase::Copying, to_node, ..before.clone() }.write(&mut volume);
                self.api.put(&self.volume_path(), json!(volume));
            } else if round == PATIENCE && volume_transfer::cancel(&mut volume).is_ok() {
                self.api.put(&self.volume_path(), json!(volume));
            }
            controller.reconcile(&ObjectKey::new("", &*self.volume)).await.unwrap();
            self.wait().await;
            if before.has_ended() && Transfer::read(&self.read_volume()).as_ref() == Some(&before) {
                return Some(before.phase);
            }
        }
        panic!("the transfer does not end: {:?}", Transfer::read(&self.read_volume()))
    }
}

/// Takes the disk of the targets away, or brings it back. That hides what was written below its mount point.
pub fn set_mounted(root: &Path, is_mounted: bool) {
    let (disk, away) = (root.join("disk"), root.join("away"));
    std::fs::create_dir_all(&disk).unwrap();
    if is_mounted {
        std::fs::remove_dir_all(&disk).unwrap();
        std::fs::rename(away, disk).unwrap();
    } else {
        std::fs::rename(disk, away).unwrap();
    }
}
