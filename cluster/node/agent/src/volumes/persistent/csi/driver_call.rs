//! Parameters of a driver's calls for one pod, from the volume, the pod, and the driver's CSIDriver object.

use std::collections::BTreeMap;

use client::Api;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{CSIPersistentVolumeSource, Pod, Secret, SecretReference, Volume};
use k8s_openapi::api::storage::v1::{CSIDriver, CSIDriverSpec};
use serde_json::json;
use sha2::{Digest, Sha256};

use super::journal::JournalEntry;
use super::node_service::{Driver, VolumeCapability, VolumeParameters};
use super::{Csi, CsiError, CsiMount, CsiVolume, Layout, Tokens, ownership, storage};
use crate::contact::service_account_token::TokenOptions;
use crate::pod::spec;

/// Key under which drivers expect the requested tokens.
const TOKENS: &str = "csi.storage.k8s.io/serviceAccount.tokens";

/// Ephemeral inline volume, as described by the pod's `volume`.
pub fn inline(pod: &Pod, volume: &Volume) -> Option<CsiMount> {
    let source = volume.csi.clone()?;
    let secret = source
        .node_publish_secret_ref
        .map(|secret| SecretReference { name: Some(secret.name), namespace: pod.metadata.namespace.clone() });
    let read_only = source.read_only == Some(true);
    let source = CSIPersistentVolumeSource {
        driver: source.driver,
        volume_handle: format!("csi-{}", sha256(&format!("{}{}", spec::uid(pod), volume.name))),
        fs_type: source.fs_type,
        volume_attributes: source.volume_attributes,
        node_publish_secret_ref: secret,
        ..CSIPersistentVolumeSource::default()
    };
    let own = CsiVolume {
        name: volume.name.clone(),
        source,
        access_modes: vec!["ReadWriteOnce".to_owned()],
        ..CsiVolume::default()
    };
    Some(CsiMount { name: volume.name.clone(), volume: own, read_only, is_ephemeral: true })
}

/// Parameters of a driver's calls for one volume of a pod.
pub struct DriverCall<'a> {
    client: &'a kube::Client,
    pub pod: &'a Pod,
    pub mount: &'a CsiMount,
    pub driver: Driver,
    pub rules: CSIDriverSpec,
    pub capability: VolumeCapability,
}

impl<'a> DriverCall<'a> {
    pub async fn new(csi: &'a Csi, pod: &'a Pod, mount: &'a CsiMount) -> Result<Self, CsiError> {
        let volume = &mount.volume;
        let name = &volume.source.driver;
        let driver = csi.drivers.get(name).ok_or_else(|| CsiError::NoDriver(name.clone()))?;
        let api: Api<CSIDriver> = Api::all(csi.client.clone());
        let rules = api.get_opt(name).await?.map(|driver| driver.spec);
        check_lifecycle(name, rules.as_ref(), mount.is_ephemeral)?;
        let capability = VolumeCapability {
            is_block: volume.is_block,
            fs_type: volume.source.fs_type.clone().unwrap_or_default(),
            mount_options: volume.mount_options.clone(),
            access_mode: volume.access_modes.first().cloned().unwrap_or_default(),
            group: ownership::fs_group(pod),
        };
        Ok(DriverCall {
            client: &csi.client,
            pod,
            mount,
            driver,
            rules: rules.unwrap_or_default(),
            capability,
        })
    }

    pub fn driver_name(&self) -> &str {
        &self.mount.volume.source.driver
    }

    /// Journal entry of the volume.
    pub fn entry(&self, layout: &Layout, mount: &CsiMount) -> JournalEntry {
        let volume = &mount.volume;
        let source = &mount.volume.source;
        let stages = self.driver.can.stage && !mount.is_ephemeral;
        let claim = volume.claim.as_ref().and_then(|claim| claim.status.as_ref());
        JournalEntry {
            driver_name: source.driver.clone(),
            volume_handle: source.volume_handle.clone(),
            volume: mount.name.clone(),
            staging: stages.then(|| match volume.is_block {
                true => layout.block_staging(&volume.name),
                false => layout.staging(&source.driver, &sha256(&source.volume_handle)),
            }),
            target: volume.is_block.then(|| layout.block(&volume.name, spec::uid(self.pod))),
            attached: !mount.is_ephemeral && self.rules.attach_required != Some(false),
            driver_called: false,
            size: storage(claim.and_then(|status| status.capacity.as_ref())),
        }
    }

    /// Parameters that all calls for the volume have in common.
    pub fn parameters(
        &self,
        context: &BTreeMap<String, String>,
        secrets: BTreeMap<String, String>,
    ) -> VolumeParameters {
        let source = &self.mount.volume.source;
        VolumeParameters {
            volume_id: source.volume_handle.clone(),
            publish_context: context.clone(),
            volume_context: source.volume_attributes.clone().unwrap_or_default(),
            secrets,
        }
    }

    pub async fn secrets(
        &self,
        reference: Option<&SecretReference>,
    ) -> Result<BTreeMap<String, String>, CsiError> {
        let Some(reference) = reference else { return Ok(BTreeMap::new()) };
        let text = |field: &Option<String>| field.clone().unwrap_or_default();
        let namespace = text(&reference.namespace);
        let name = text(&reference.name);
        let api: Api<Secret> = Api::namespaced(self.client.clone(), &namespace);
        let secret = api.get_opt(&name).await?;
        let data = secret.ok_or_else(|| CsiError::NoSecret(format!("{namespace}/{name}")))?.data;
        let decoded = data.into_iter().flatten();
        Ok(decoded.map(|(key, value)| (key, String::from_utf8_lossy(&value.0).into_owned())).collect())
    }

    /// Adds the information about the pod that the driver requests: its identity (`podInfoOnMount`), and service
    /// account tokens (`tokenRequests`), the latter only for volumes with a file system.
    pub async fn add_pod_info(
        &self,
        parameters: &mut VolumeParameters,
        tokens: &mut Tokens,
    ) -> Result<(), CsiError> {
        if self.rules.pod_info_on_mount == Some(true) {
            parameters.volume_context.extend(pod_info(self.pod, self.mount.is_ephemeral));
        }
        let mut all = serde_json::Map::new();
        for request in self.rules.token_requests.iter().flatten().filter(|_| !self.capability.is_block) {
            let options = TokenOptions {
                account_uid: None,
                audience: &request.audience,
                expiration_s: request.expiration_seconds,
            };
            // Several drivers of a pod may request the same audience with different lifetimes.
            let key = (self.driver_name().to_owned(), request.audience.clone());
            let status = tokens.get(self.client, self.pod, key, options, Timestamp::now()).await?;
            all.insert(request.audience.clone(), json!(status));
        }
        if !all.is_empty() {
            let secret = self.rules.service_account_token_in_secrets == Some(true);
            let into = if secret { &mut parameters.secrets } else { &mut parameters.volume_context };
            into.insert(TOKENS.to_owned(), serde_json::Value::Object(all).to_string());
        }
        Ok(())
    }

    /// Returns whether the agent changes the group of the files, according to the driver's `fsGroupPolicy`.
    pub fn changes_group(&self) -> bool {
        let mount = self.mount;
        !self.capability.is_block
            && !self.driver.can.applies_fs_group
            && !mount.read_only
            && policy_allows(&self.rules, &self.capability.fs_type, &mount.volume.access_modes)
    }
}

fn policy_allows(rules: &CSIDriverSpec, fs_type: &str, modes: &[String]) -> bool {
    match rules.fs_group_policy.as_deref() {
        Some("File") => true,
        Some("None") => false,
        _ => {
            let one_node = |mode: &String| matches!(mode.as_str(), "ReadWriteOnce" | "ReadWriteOncePod");
            !fs_type.is_empty() && modes.iter().any(one_node)
        }
    }
}

/// Checks the driver's `volumeLifecycleModes`. Inline volumes must be enabled explicitly.
fn check_lifecycle(driver: &str, rules: Option<&CSIDriverSpec>, is_ephemeral: bool) -> Result<(), CsiError> {
    let mode = if is_ephemeral { "Ephemeral" } else { "Persistent" };
    let unsupported = |reason| Err(CsiError::Lifecycle { mode, driver: driver.to_owned(), reason });
    match rules.map(|rules| rules.volume_lifecycle_modes.as_deref().unwrap_or_default()) {
        None if is_ephemeral => unsupported("no CSIDriver object".to_owned()),
        Some([]) if is_ephemeral => unsupported("only supports [\"Persistent\"]".to_owned()),
        Some(modes) if !modes.is_empty() && !modes.iter().any(|m| m == mode) => {
            unsupported(format!("only supports {modes:?}"))
        }
        _ => Ok(()),
    }
}

fn sha256(text: &str) -> String {
    hex::encode(Sha256::digest(text.as_bytes()))
}

fn pod_info(pod: &Pod, is_ephemeral: bool) -> BTreeMap<String, String> {
    let account = spec::spec(pod).service_account_name.clone().unwrap_or_default();
    let all = [
        ("pod.name", spec::name(pod).to_owned()),
        ("pod.namespace", spec::namespace(pod).to_owned()),
        ("pod.uid", spec::uid(pod).to_owned()),
        ("serviceAccount.name", account),
        ("ephemeral", is_ephemeral.to_string()),
    ];
    all.into_iter().map(|(key, value)| (format!("csi.storage.k8s.io/{key}"), value)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fs_group_policies() {
        for (policy, fs_type, modes, expected) in [
            (None, "ext4", &["ReadWriteOnce"][..], true),
            (None, "ext4", &["ReadOnlyMany", "ReadWriteOncePod"], true),
            (None, "", &["ReadWriteOnce"], false),
            (None, "ext4", &["ReadWriteMany"], false),
            (Some("File"), "", &["ReadWriteMany"], true),
            (Some("None"), "ext4", &["ReadWriteOnce"], false),
        ] {
            let rules =
                CSIDriverSpec { fs_group_policy: policy.map(str::to_owned), ..CSIDriverSpec::default() };
            let modes: Vec<String> = modes.iter().map(|mode| (*mode).to_owned()).collect();
            assert_eq!(policy_allows(&rules, fs_type, &modes), expected, "{policy:?} {fs_type} {modes:?}");
        }
    }

    #[test]
    fn volume_lifecycle_modes_are_checked() {
        let rules = |modes: &[&str]| CSIDriverSpec {
            volume_lifecycle_modes: Some(modes.iter().map(|mode| (*mode).to_owned()).collect()),
            ..CSIDriverSpec::default()
        };
        for (rules, ephemeral, good) in [
            (None, false, true),
            (None, true, false),
            (Some(rules(&[])), false, true),
            (Some(rules(&["Persistent"])), true, false),
            (Some(rules(&["Ephemeral"])), true, true),
            (Some(rules(&["Ephemeral"])), false, false),
        ] {
            assert_eq!(
                check_lifecycle("d", rules.as_ref(), ephemeral).is_ok(),
                good,
                "{rules:?} {ephemeral}"
            );
        }
    }
}
