//! Built-in provisioner: a volume is a directory on the node of the claim's first pod.
//!
//! The node's agent creates and removes the directory (`nodes/NAME/proxy/localVolumes/DIRECTORY`); the node affinity
//! of the volume restricts it to that node. All volumes of a node share its disk: `space` guards the promises of it,
//! `expansion` grows a volume, and `usage` reports how full each one is. `consumer` keeps claims without a pod from taking space.
//!
//! A new directory has the name of its volume, with the UID of the claim. So no other claim ever gets it, and an attempt that a failover
//! interrupts leaves no second one. The object of a volume is kept until its directory is removed, even while its node is unavailable.
//!
//! The node keeps the data of a deleted volume for a time. A volume that is created again asks for it with the annotation
//! [`RESTORE_DATA`]. Nodes may neither watch nor write volumes, so this controller passes on the request and the answer.

mod consumer;
mod expansion;
mod plan;
mod space;
mod usage;

use super::{LOCAL_PROVISIONER, keep_data};
use crate::{
    common::{
        api_errors::{error_message, has_status_code, ignore_not_found},
        objects::{api_in, name, namespace, version_precondition},
    },
    context::ControllerContext,
    controller::{Controller, changed_keys, keys_of_changes, run_controller},
};
use api::annotations::{DATA_RESTORED, RESTORE_DATA};
use client::{Api, EventType, ObjectKey, Recorder, url_encode};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use kube::api::PostParams;
pub use plan::unfilled_volume;
use plan::{ClaimStep, VolumeStep};
use rules::volume_transfer::parse_directory;
use rules::volumes::{PROVISIONING_FAILURE, SELECTED_NODE, annotate, claim_ref, class_of_claim, volume_name};
use serde::Deserialize;
use std::time::Duration;

/// Number of nodes that are asked at a time.
const PARALLEL_NODES: usize = 64;
/// Interval at which a node is asked about a running copy.
const COPY_POLL: Duration = Duration::from_secs(1);
/// Delay before the next check of a released volume that has a claim again.
const RELEASE_RECHECK: Duration = Duration::from_secs(5);

/// Keys with a namespace are claims, those without are volumes.
pub(crate) async fn run(context: ControllerContext) {
    let volumes = context.caches.volumes.clone();
    // A node that returns may have directories to remove.
    let nodes = keys_of_changes(context.caches.nodes.later_changes(), move |change| {
        let all = if change.old.is_none() { volumes.list() } else { Vec::new() };
        let terminating = all.into_iter().filter(|v| v.metadata.deletion_timestamp.is_some());
        terminating.map(|volume| ObjectKey::from_object(&*volume)).collect::<Vec<_>>()
    });
    let sources = vec![
        changed_keys(&context.caches.claims),
        changed_keys(&context.caches.volumes),
        nodes,
        consumer::keys(&context),
    ];
    let recorder = context.recorder(LOCAL_PROVISIONER);
    let provisioner =
        LocalVolumeProvisioner { context: context.clone(), recorder, space: space::SpaceGate::default() };
    tokio::join!(run_controller(context.clone(), provisioner, sources), usage::run(context));
}

/// The agent's response after creating a directory.
#[derive(Deserialize)]
struct Directory {
    /// Absolute path on the node.
    path: String,
}

/// The agent's response to a request for the data of a deleted volume.
#[derive(Deserialize)]
struct Restoration {
    /// Reason why there is no data.
    missing: Option<String>,
    /// The copy has not ended yet.
    #[serde(default)]
    pending: bool,
}

struct LocalVolumeProvisioner {
    context: ControllerContext,
    recorder: Recorder,
    space: space::SpaceGate,
}

impl Controller for LocalVolumeProvisioner {
    fn name(&self) -> &'static str {
        "local-path-provisioner"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let caches = &self.context.caches;
        if key.namespace.is_empty() {
            let Some(volume) = caches.volumes.get("", &key.name) else { return Ok(None) };
            match plan::plan_volume(&volume) {
                VolumeStep::None => {}
                VolumeStep::Delete => return self.delete_released(&volume).await,
                VolumeStep::Finish { remove } => self.finish(&volume, remove).await?,
                VolumeStep::Adopt => self.update_volume(&plan::with_finalizer(&volume)).await?,
                VolumeStep::Restore => return self.restore(&volume).await,
                VolumeStep::Answer(answer) => self.answer(&volume, answer).await?,
            }
            return Ok(None);
        }
        let Some(claim) = caches.claims.get(&key.namespace, &key.name) else { return Ok(None) };
        let class = caches.classes.get("", class_of_claim(&claim));
        let volume = caches.volumes.get("", volume_name(&claim));
        match plan::plan_claim(&claim, class.as_deref(), volume.as_deref()) {
            ClaimStep::None | ClaimStep::AwaitPopulator => {}
            ClaimStep::Reject(why) => self.report_failure(&claim, &why).await?,
            ClaimStep::Create { node } => {
                if consumer::confirm(&self.context, &claim).await? {
                    self.create_volume(&claim, &node).await?;
                }
            }
            ClaimStep::Expand => {
                if let Some(volume) = volume {
                    return expansion::expand(&self.context, &self.recorder, &self.space, &claim, &volume)
                        .await;
                }
            }
        }
        Ok(None)
    }
}

impl LocalVolumeProvisioner {
    async fn create_volume(&self, claim: &PersistentVolumeClaim, node: &str) -> Result<(), kube::Error> {
        let caches = &self.context.caches;
        let volume = plan::volume_name_for(claim);
        if caches.volumes.get("", &volume).is_some() {
            return Ok(());
        }
        let Some(node) = caches.nodes.get("", node) else {
            return self.report_failure(claim, &format!("node \"{node}\" not found")).await;
        };
        let Some(class) = caches.classes.get("", class_of_claim(claim)) else { return Ok(()) };
        let on_node = |why: String| format!("node \"{}\": {why}", name(&node.metadata));
        let planned = plan::new_volume(claim, &class, &node, String::new());
        let _turns = match self.space.reserve(&self.context, &planned).await {
            Ok(turns) => turns,
            Err(error) => return self.report_failure(claim, &on_node(error.to_string())).await,
        };
        let path = match self.send_to_agent::<Directory>(&node, &volume, http::Method::PUT).await {
            Ok(created) => created.path,
            Err(error) => return self.report_failure(claim, &on_node(error_message(&error))).await,
        };
        let created = plan::new_volume(claim, &class, &node, path);
        if let Some(problem) = usage::quota_problem(&self.context.client, &created).await {
            return self.report_failure(claim, &on_node(problem)).await;
        }
        let api: Api<PersistentVolume> = Api::all(self.context.client.clone());
        match api.create(&PostParams::default(), &created).await {
            Ok(created) => {
                caches.volumes.record_write(created);
                let message = format!("Successfully provisioned volume {volume}");
                self.recorder.event_for(claim, EventType::Normal, "ProvisioningSucceeded", message);
            }
            Err(error) if has_status_code(&error, 409) => {
                let other = api.get_opt(&volume).await?;
                let is_ours = |other: &PersistentVolume| {
                    plan::is_on_node(other, &node) && plan::directory_name(other) == Some(&volume)
                };
                if other.is_some_and(|other| !is_ours(&other)) {
                    self.send_to_agent::<serde_json::Value>(&node, &volume, http::Method::DELETE).await?;
                }
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Reports in an event and on the claim why provisioning failed, and lets the scheduler select a node again.
    async fn report_failure(&self, claim: &PersistentVolumeClaim, why: &str) -> Result<(), kube::Error> {
        let message =
            format!("failed to provision volume with StorageClass \"{}\": {why}", class_of_claim(claim));
        self.recorder.event_for(claim, EventType::Warning, "ProvisioningFailed", message.clone());
        let mut changed = claim.clone();
        if changed.metadata.annotations.get_or_insert_default().remove(SELECTED_NODE).is_none() {
            return Ok(());
        }
        annotate(&mut changed.metadata, PROVISIONING_FAILURE, &message);
        let api: Api<PersistentVolumeClaim> = api_in(&self.context.client, namespace(&claim.metadata));
        let written =
            ignore_not_found(api.replace(name(&claim.metadata), &PostParams::default(), &changed).await)?;
        if let Some(written) = written {
            self.context.caches.claims.record_write(written);
        }
        Ok(())
    }

    /// Deletes a released volume, unless it was given to another claim and the binder has not updated its phase yet.
    async fn delete_released(&self, volume: &PersistentVolume) -> Result<Option<Duration>, kube::Error> {
        let Some(reference) = claim_ref(volume).filter(|reference| reference.uid.is_some()) else {
            return Ok(None);
        };
        if let (Some(namespace), Some(claim)) = (&reference.namespace, &reference.name) {
            let claims: Api<PersistentVolumeClaim> = api_in(&self.context.client, namespace);
            let claim = claims.get_opt(claim).await?.filter(|claim| claim.metadata.uid == reference.uid);
            if claim.is_some_and(|claim| ["", name(&volume.metadata)].contains(&volume_name(&claim))) {
                return Ok(Some(RELEASE_RECHECK));
            }
        }
        let params = version_precondition(&volume.metadata);
        let api: Api<PersistentVolume> = Api::all(self.context.client.clone());
        ignore_not_found(api.delete(name(&volume.metadata), &params).await)?;
        Ok(None)
    }

    async fn finish(&self, volume: &PersistentVolume, remove: bool) -> Result<(), kube::Error> {
        let api: Api<PersistentVolume> = Api::all(self.context.client.clone());
        // Query the API before data is deleted: the volume may have been changed.
        let Some(now) = api.get_opt(name(&volume.metadata)).await? else { return Ok(()) };
        if now.metadata.uid != volume.metadata.uid
            || plan::plan_volume(&now) != (VolumeStep::Finish { remove })
        {
            return Ok(());
        }
        if remove && let Some(directory) = plan::directory_name(&now) {
            let failed = |why: &str| {
                self.recorder.event_for(volume, EventType::Warning, "VolumeFailedDelete", why.to_owned());
            };
            let nodes = self.context.caches.nodes.list();
            let Some(node) = nodes.iter().find(|node| plan::is_on_node(&now, node)) else {
                failed(
                    "node not found: the directory is removed when the node returns. To delete the volume without it, set \
                     persistentVolumeReclaimPolicy to Retain",
                );
                return Ok(());
            };
            let class = keep_data::read_class(&self.context, &now).await?;
            let query = plan::deletion_query(&now, class.as_ref());
            let deletion = async {
                if query == plan::ERASE && parse_directory(directory).is_some() {
                    self.erase_earlier_directories(directory).await?;
                }
                self.send_to_agent::<serde_json::Value>(
                    node,
                    &format!("{directory}?{query}"),
                    http::Method::DELETE,
                )
                .await
            };
            if let Err(error) = deletion.await {
                failed(&error_message(&error));
                return Err(error);
            }
        }
        ignore_not_found(
            api.replace(name(&now.metadata), &PostParams::default(), &plan::without_finalizer(&now)).await,
        )?;
        Ok(())
    }

    /// Erases what the ready nodes keep from the moves and restores of a volume. No record names all those nodes.
    async fn erase_earlier_directories(&self, directory: &str) -> Result<(), kube::Error> {
        let (nodes, path) = (self.context.caches.nodes.list(), format!("{directory}/kept"));
        let ready: Vec<_> = nodes.iter().filter(|node| rules::nodes::is_ready(node)).collect();
        for batch in ready.chunks(PARALLEL_NODES) {
            let requests = batch
                .iter()
                .map(|node| self.send_to_agent::<serde_json::Value>(node, &path, http::Method::DELETE));
            for error in futures::future::join_all(requests).await.into_iter().filter_map(Result::err) {
                // A kubelet lacks the route.
                if ![400, 404, 405].into_iter().any(|code| has_status_code(&error, code)) {
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    /// Asks the node for the data of a volume that was created again, and records the answer. Returns a delay while a copy runs.
    async fn restore(&self, volume: &PersistentVolume) -> Result<Option<Duration>, kube::Error> {
        let api: Api<PersistentVolume> = Api::all(self.context.client.clone());
        // The volume may have been deleted again: nothing would remove its directory.
        let now = api.get_opt(name(&volume.metadata)).await?;
        let Some(now) = now.filter(|now| plan::plan_volume(now) == VolumeStep::Restore) else {
            return Ok(None);
        };
        let nodes = self.context.caches.nodes.list();
        let node = nodes.iter().find(|node| plan::is_on_node(&now, node));
        let (Some(node), Some(directory)) = (node, plan::directory_name(&now)) else {
            return self.answer(&now, "the node of the volume is not in the cluster").await.map(|()| None);
        };
        let directory = url_encode(directory);
        let path = match plan::copy_source(&now) {
            Some(source) => format!("{directory}/copy?of={}", url_encode(source)),
            None => format!("{directory}/restore"),
        };
        let answer = match self.send_to_agent::<Restoration>(node, &path, http::Method::PUT).await {
            Ok(outcome) if outcome.pending => return Ok(Some(COPY_POLL)),
            Ok(outcome) => outcome.missing.unwrap_or_else(|| DATA_RESTORED.to_owned()),
            Err(error) => {
                self.recorder.event_for(
                    volume,
                    EventType::Warning,
                    "VolumeFailedRestore",
                    error_message(&error),
                );
                return Err(error);
            }
        };
        self.answer(&now, &answer).await.map(|()| None)
    }

    async fn answer(&self, volume: &PersistentVolume, answer: &str) -> Result<(), kube::Error> {
        let mut answered = volume.clone();
        annotate(&mut answered.metadata, RESTORE_DATA, answer);
        self.update_volume(&answered).await
    }

    async fn update_volume(&self, volume: &PersistentVolume) -> Result<(), kube::Error> {
        let api: Api<PersistentVolume> = Api::all(self.context.client.clone());
        let written = api.replace(name(&volume.metadata), &PostParams::default(), volume).await?;
        self.context.caches.volumes.record_write(written);
        Ok(())
    }

    /// Sends a request about a directory to the node's agent. `path` starts with the name of the directory.
    async fn send_to_agent<T>(&self, node: &Node, path: &str, method: http::Method) -> Result<T, kube::Error>
    where
        T: serde::de::DeserializeOwned,
    {
        let path = format!("/api/v1/nodes/{}/proxy/localVolumes/{path}", name(&node.metadata));
        let request = http::Request::builder().method(method).uri(path).body(Vec::new());
        self.context.client.request(request.map_err(kube::Error::HttpError)?).await
    }
}
