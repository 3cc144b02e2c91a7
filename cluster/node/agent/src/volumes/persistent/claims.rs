//! Persistent volumes: resolves a pod's claims to volumes of this node.

use std::path::PathBuf;

use api::accessors::Annotated;
use api::annotations::{COPY_REQUESTED, DATA_REQUESTED, DATA_RESTORED, RESTORE_DATA};
use client::Api;
use k8s_openapi::api::core::v1::{
    CSIPersistentVolumeSource, Node, PersistentVolume, PersistentVolumeClaim, Pod, Volume,
};
use rules::volumes::{claim_of, claim_ref, fits_node, is_bound, is_made_for, volume_name};

use super::iscsi::IscsiVolume;
use super::local_volume::LocalVolume;
use super::nfs::NfsVolume;
use crate::contact::offline::{Fetched, OfflineCopies, RequestFailure};
use crate::pod::spec;
use crate::volumes::layout::Layout;

/// Error of a PersistentVolumeClaim.
#[derive(Debug, thiserror::Error)]
pub enum ClaimError {
    #[error("persistentvolumeclaim \"{0}\" not found")]
    NotFound(String),
    #[error("PVC is not bound")]
    NotBound,
    #[error("can't start pod because PVC {0} is being deleted")]
    Deleting(String),
    #[error("PVC {0} was not created for this pod (pod is not owner)")]
    NotOwned(String),
    #[error("persistentvolume \"{0}\" not found")]
    NoVolume(String),
    #[error("persistentvolume \"{0}\" is bound to another claim")]
    Misbound(String),
    #[error("persistentvolume \"{0}\" cannot be used on this node: its nodeAffinity does not match")]
    OtherNode(String),
    #[error("persistentvolume \"{0}\" has an unsupported type: use csi, local, nfs, iscsi or hostPath")]
    Unsupported(String),
    #[error("persistentvolume \"{0}\" waits for its data to be restored")]
    Restoring(String),
    #[error(
        "the data of persistentvolume \"{volume}\" was not restored: {reason}. Delete its claim to start with an empty volume"
    )]
    NotRestored { volume: String, reason: String },
    #[error("volume {volume} has volumeMode {mode}, but is specified in {field}")]
    Mode { volume: String, mode: &'static str, field: &'static str },
    #[error("volume uses the ReadWriteOncePod access mode and is already in use by another pod")]
    InUse,
    #[error("cannot reserve the ReadWriteOncePod volume: {0}")]
    NotReserved(std::io::Error),
    #[error("API request failed: {0}")]
    Api(#[from] kube::Error),
}

impl RequestFailure for ClaimError {
    fn api_error(&self) -> Option<&kube::Error> {
        if let ClaimError::Api(error) = self { Some(error) } else { None }
    }
}

/// Volume behind a claim.
#[derive(Clone, Debug, PartialEq)]
pub enum Backing {
    HostPath { path: String, kind: String },
    Local(LocalVolume),
    Nfs(NfsVolume),
    Iscsi(Box<IscsiVolume>),
    Csi(Box<CsiVolume>),
}

/// Persistent volume of a CSI driver.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CsiVolume {
    /// Name of the PersistentVolume.
    pub name: String,
    pub source: CSIPersistentVolumeSource,
    pub access_modes: Vec<String>,
    pub mount_options: Vec<String>,
    pub is_block: bool,
    /// Capacity, in the API's notation.
    pub size: String,
    /// The claim; `None` for an inline volume of a pod.
    pub claim: Option<Box<PersistentVolumeClaim>>,
}

/// Volume of a claim, and how the pod may use it.
#[derive(Clone, Debug, PartialEq)]
pub struct ClaimedVolume {
    /// Name of the PersistentVolume.
    pub name: String,
    pub backing: Backing,
    pub read_only: bool,
    /// Excludes use of the volume by other nodes at the same time.
    pub is_exclusive: bool,
    /// No other node can use the volume, and it outlives the pod.
    pub is_node_local: bool,
    /// UID of the claim, if only one pod may use it.
    pub single_pod_claim: Option<String>,
}

impl ClaimedVolume {
    /// Returns the local volume, if its expansion is completed through this pod.
    pub fn expandable(&self, layout: &Layout) -> Option<&LocalVolume> {
        let Backing::Local(local) = &self.backing else { return None };
        (!self.read_only && local.is_expanded_by_node(layout)).then_some(local)
    }
}

/// Resolves the claim behind `volume` with the API; `None` if the volume has no claim. Nodes may read the claims of
/// their pods, and the volumes of these.
pub async fn resolve(
    client: &kube::Client,
    offline: &OfflineCopies,
    node: &str,
    pod: &Pod,
    volume: &Volume,
) -> Result<Option<ClaimedVolume>, ClaimError> {
    let Some((name, own)) = claim_of(pod, volume) else { return Ok(None) };
    let request = Box::pin(read_binding(client, node, pod, name, own));
    let copy = format!("claim-{}", volume.name);
    let fetched =
        offline.fetch(spec::uid(pod), &copy, request, |binding| is_on_this_machine(&binding.1)).await?;
    let is_unconfirmed = matches!(fetched, Fetched::Copy(_));
    let (Fetched::Answer(binding) | Fetched::Copy(binding)) = fetched;
    let (claim, found) = *binding;
    check_mode(pod, &volume.name, is_block(&found))?;
    let used_read_only = volume.persistent_volume_claim.as_ref().and_then(|c| c.read_only) == Some(true);
    let backing = match backing(&found, &claim)? {
        Backing::Local(local) => Backing::Local(LocalVolume { is_unconfirmed, ..local }),
        other => other,
    };
    let read_only = used_read_only || is_read_only(&backing);
    let is_exclusive = !own && is_exclusive(&claim, &backing);
    // The successor of a pod gets a new ephemeral volume, on any node.
    let is_node_local = !own && rules::fencing::is_node_local(&found, node);
    let mut modes = claim.spec.iter().flat_map(|spec| spec.access_modes.iter().flatten());
    let is_for_one_pod = modes.any(|mode| mode == "ReadWriteOncePod");
    Ok(Some(ClaimedVolume {
        name: volume_name(&claim).to_owned(),
        backing,
        read_only,
        is_exclusive,
        is_node_local,
        single_pod_claim: claim.metadata.uid.clone().filter(|_| is_for_one_pod),
    }))
}

/// Reads a claim and its volume. `own`: the claim is that of an ephemeral volume.
async fn read_binding(
    client: &kube::Client,
    node: &str,
    pod: &Pod,
    name: String,
    own: bool,
) -> Result<Box<(PersistentVolumeClaim, PersistentVolume)>, ClaimError> {
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), spec::namespace(pod));
    let claim = claims.get_opt(&name).await?.ok_or(ClaimError::NotFound(name))?;
    check_claim(&claim, own, pod)?;
    let volumes: Api<PersistentVolume> = Api::all(client.clone());
    let found = volumes.get_opt(volume_name(&claim)).await?;
    let found = found.ok_or_else(|| ClaimError::NoVolume(volume_name(&claim).to_owned()))?;
    if found.spec.as_ref().is_some_and(|s| s.node_affinity.is_some()) {
        let nodes: Api<Node> = Api::all(client.clone());
        if !fits_node(&found, &nodes.get(node).await?) {
            return Err(ClaimError::OtherNode(volume_name(&claim).to_owned()));
        }
    }
    Ok(Box::new((claim, found)))
}

/// Only such volumes are set up without a server. Any other may be attached to another node by then.
fn is_on_this_machine(volume: &PersistentVolume) -> bool {
    volume.spec.as_ref().is_some_and(|spec| spec.local.is_some() || spec.host_path.is_some())
}

/// Returns whether pods with this claim must not run on two nodes. Volumes that exist only on this node are safe from
/// pods elsewhere, unless the claim is restricted to one pod.
fn is_exclusive(claim: &PersistentVolumeClaim, backing: &Backing) -> bool {
    let modes = claim.spec.as_ref().and_then(|spec| spec.access_modes.as_deref()).unwrap_or_default();
    modes.iter().any(|mode| match mode.as_str() {
        "ReadWriteOncePod" => true,
        "ReadWriteOnce" => matches!(backing, Backing::Csi(_) | Backing::Nfs(_) | Backing::Iscsi(_)),
        _ => false,
    })
}

fn check_claim(claim: &PersistentVolumeClaim, own: bool, pod: &Pod) -> Result<(), ClaimError> {
    let name = || format!("{}/{}", spec::namespace(pod), claim.metadata.name.as_deref().unwrap_or_default());
    if own && !is_made_for(claim, pod) {
        return Err(ClaimError::NotOwned(name()));
    }
    // A running pod keeps the claim, also when its containers restart.
    let runs = pod.status.as_ref().and_then(|s| s.phase.as_deref()) == Some("Running");
    if claim.metadata.deletion_timestamp.is_some() && !runs {
        return Err(ClaimError::Deleting(name()));
    }
    let phase = claim.status.as_ref().and_then(|s| s.phase.as_deref());
    if is_bound(claim) && phase == Some("Bound") { Ok(()) } else { Err(ClaimError::NotBound) }
}

fn is_block(volume: &PersistentVolume) -> bool {
    volume.spec.as_ref().and_then(|s| s.volume_mode.as_deref()) == Some("Block")
}

/// Block volumes must be used as devices, file systems must be mounted.
fn check_mode(pod: &Pod, name: &str, is_block: bool) -> Result<(), ClaimError> {
    let containers = spec::all_containers(pod);
    let mut mounts = containers.iter().flat_map(|(_, c)| c.volume_mounts.iter().flatten());
    let mut devices = containers.iter().flat_map(|(_, c)| c.volume_devices.iter().flatten());
    let wrong = |mode, field| Err(ClaimError::Mode { volume: name.to_owned(), mode, field });
    match is_block {
        true if mounts.any(|mount| mount.name == name) => wrong("Block", "volumeMounts"),
        false if devices.any(|device| device.name == name) => wrong("Filesystem", "volumeDevices"),
        _ => Ok(()),
    }
}

fn backing(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Result<Backing, ClaimError> {
    let name = volume.metadata.name.clone().unwrap_or_default();
    if claim_ref(volume).is_none_or(|r| r.uid != claim.metadata.uid) {
        return Err(ClaimError::Misbound(name));
    }
    let has = volume.spec.clone().unwrap_or_default();
    let is_block = is_block(volume);
    if let Some(volume) = IscsiVolume::persistent(&has) {
        return Ok(Backing::Iscsi(Box::new(volume)));
    }
    let size = has.capacity.and_then(|mut all| all.remove("storage")).map_or(String::new(), |size| size.0);
    if let Some(host) = has.host_path {
        return Ok(Backing::HostPath { path: host.path, kind: host.type_.unwrap_or_default() });
    }
    if let Some(local) = has.local {
        check_restored(volume, name)?;
        return Ok(Backing::Local(LocalVolume {
            path: PathBuf::from(local.path),
            is_block,
            fs_type: local.fs_type.filter(|name| !name.is_empty()),
            mount_options: has.mount_options.unwrap_or_default(),
            size,
            claim: Box::new(claim.clone()),
            is_unconfirmed: false,
        }));
    }
    if let Some(nfs) = has.nfs {
        return Ok(Backing::Nfs(NfsVolume::new(&nfs, has.mount_options.unwrap_or_default())));
    }
    let source = has.csi.ok_or_else(|| ClaimError::Unsupported(name.clone()))?;
    Ok(Backing::Csi(Box::new(CsiVolume {
        name,
        source,
        access_modes: has.access_modes.unwrap_or_default(),
        mount_options: has.mount_options.unwrap_or_default(),
        is_block,
        size,
        claim: Some(Box::new(claim.clone())),
    })))
}

/// Fails for a volume that was created again after its deletion, until its data is back.
fn check_restored(volume: &PersistentVolume, name: String) -> Result<(), ClaimError> {
    match volume.metadata.annotation(RESTORE_DATA) {
        None | Some(DATA_RESTORED) => Ok(()),
        Some(DATA_REQUESTED | COPY_REQUESTED) => Err(ClaimError::Restoring(name)),
        Some(reason) => Err(ClaimError::NotRestored { volume: name, reason: reason.to_owned() }),
    }
}

fn is_read_only(backing: &Backing) -> bool {
    match backing {
        Backing::Csi(volume) => volume.source.read_only == Some(true),
        Backing::Nfs(volume) => volume.read_only,
        Backing::Iscsi(volume) => volume.is_read_only(),
        Backing::HostPath { .. } | Backing::Local(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn of<K: serde::de::DeserializeOwned>(value: Value) -> K {
        serde_json::from_value(value).unwrap()
    }

    fn pod(phase: &str) -> Pod {
        of(json!({"metadata": {"name": "p", "namespace": "ns", "uid": "p-uid"}, "spec": {"containers": []},
            "status": {"phase": phase}}))
    }

    #[test]
    fn only_bound_claims_are_used() {
        let bound = json!({"pv.kubernetes.io/bind-completed": "yes"});
        let claim = |notes: &Value, phase: &str, deleting: bool| -> PersistentVolumeClaim {
            let mut meta = json!({"name": "c", "annotations": notes});
            if deleting {
                meta["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
            }
            of(json!({"metadata": meta, "spec": {"volumeName": "v"}, "status": {"phase": phase}}))
        };
        for (claim, own, phase, expected) in [
            (claim(&bound, "Bound", false), false, "Pending", ""),
            (claim(&bound, "Lost", false), false, "Pending", "PVC is not bound"),
            (claim(&json!({}), "Bound", false), false, "Pending", "PVC is not bound"),
            (claim(&bound, "Bound", true), false, "Running", ""),
            (
                claim(&bound, "Bound", true),
                false,
                "Pending",
                "can't start pod because PVC ns/c is being deleted",
            ),
            (
                claim(&bound, "Bound", false),
                true,
                "Pending",
                "PVC ns/c was not created for this pod (pod is not owner)",
            ),
        ] {
            let found = check_claim(&claim, own, &pod(phase)).err().map_or(String::new(), |e| e.to_string());
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn block_volumes_are_not_mounted() {
        let pod = |field: &str| -> Pod {
            of(json!({"spec": {"containers": [{"name": "a", field: [{"name": "v", "mountPath": "/v",
                "devicePath": "/dev/v"}]}]}}))
        };
        for (field, is_block, expected) in [
            ("volumeMounts", false, ""),
            ("volumeDevices", true, ""),
            ("volumeMounts", true, "volume v has volumeMode Block, but is specified in volumeMounts"),
            ("volumeDevices", false, "volume v has volumeMode Filesystem, but is specified in volumeDevices"),
        ] {
            let found = check_mode(&pod(field), "v", is_block).err().map_or(String::new(), |e| e.to_string());
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn volumes_for_one_node_at_a_time() {
        let local = Backing::Local(LocalVolume::default());
        let driver = Backing::Csi(Box::default());
        let nfs = Backing::Nfs(NfsVolume::new(&Default::default(), Vec::new()));
        for (mode, backing, expected) in [
            ("ReadWriteOnce", &driver, true),
            ("ReadWriteOnce", &nfs, true),
            ("ReadWriteMany", &nfs, false),
            ("ReadWriteOnce", &local, false),
            ("ReadWriteOncePod", &local, true),
            ("ReadWriteMany", &driver, false),
            ("ReadOnlyMany", &driver, false),
        ] {
            let claim = of(json!({"spec": {"accessModes": [mode]}}));
            assert_eq!(is_exclusive(&claim, backing), expected, "{mode} {backing:?}");
        }
    }

    #[test]
    fn a_recreated_local_volume_needs_its_data() {
        let claim: PersistentVolumeClaim = of(json!({"metadata": {"uid": "c-uid"}}));
        for (answer, expected) in [
            (DATA_RESTORED, "usable"),
            (DATA_REQUESTED, "waits"),
            ("it expired", "not restored: it expired."),
        ] {
            let volume = of(json!({"metadata": {"annotations": {RESTORE_DATA: answer}},
                "spec": {"local": {"path": "/d"}, "claimRef": {"uid": "c-uid"}}}));
            let found = backing(&volume, &claim).map_or_else(|e| e.to_string(), |_| "usable".to_owned());
            assert!(found.contains(expected), "{found}");
        }
    }

    #[test]
    fn volumes_by_source() {
        let claim: PersistentVolumeClaim = of(json!({"metadata": {"name": "c", "uid": "c-uid"}}));
        let volume = |mut spec: Value, uid: &str| -> PersistentVolume {
            spec["claimRef"] = json!({"name": "c", "uid": uid});
            of(json!({"metadata": {"name": "v"}, "spec": spec}))
        };
        let local = |is_block| {
            Backing::Local(LocalVolume {
                path: "/d".into(),
                is_block,
                claim: Box::new(claim.clone()),
                ..Default::default()
            })
        };
        for (spec, expected) in [
            (json!({"local": {"path": "/d"}}), local(false)),
            (json!({"local": {"path": "/d"}, "volumeMode": "Block"}), local(true)),
            (
                json!({"hostPath": {"path": "/d", "type": "Directory"}}),
                Backing::HostPath { path: "/d".into(), kind: "Directory".into() },
            ),
        ] {
            assert_eq!(backing(&volume(spec, "c-uid"), &claim).unwrap(), expected);
        }
        let csi = json!({"csi": {"driver": "d", "volumeHandle": "h", "readOnly": true}});
        assert!(is_read_only(&backing(&volume(csi.clone(), "c-uid"), &claim).unwrap()));
        assert!(matches!(backing(&volume(csi, "other"), &claim), Err(ClaimError::Misbound(_))));
        let nfs = json!({"nfs": {"server": "s", "path": "/", "readOnly": true}, "mountOptions": ["hard"]});
        let nfs = backing(&volume(nfs, "c-uid"), &claim).unwrap();
        assert!(is_read_only(&nfs));
        assert!(matches!(nfs, Backing::Nfs(volume) if volume.mount_options == ["hard"]));
        let iscsi = json!({"iscsi": {"targetPortal": "s", "iqn": "i", "lun": 0, "readOnly": true}});
        assert!(is_read_only(&backing(&volume(iscsi, "c-uid"), &claim).unwrap()));
        assert!(matches!(
            backing(&volume(json!({"fc": {}}), "c-uid"), &claim),
            Err(ClaimError::Unsupported(_))
        ));
    }
}
