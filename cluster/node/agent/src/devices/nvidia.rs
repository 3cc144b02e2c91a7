//! `NVIDIA_VISIBLE_DEVICES`, with which NVIDIA's programs request GPUs from NVIDIA's container runtime. The built-in runtime
//! gives them the devices of the same names in the node's CDI specification.
//!
//! Every CUDA image sets this variable to `all`, so that of a container counts only if it has access to the node anyway.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use runtime::ContainerSpec;

use super::cdi;
use super::messages::ContainerAllocateResponse;
use crate::pod_settings::runtime_class::NVIDIA;

const VARIABLE: &str = "NVIDIA_VISIBLE_DEVICES";
/// Prefix of the names in the specification that `nvidia-ctk` generates.
const DEVICE_PREFIX: &str = "nvidia.com/gpu=";
/// Value of the variable if the plugin lists the devices as mounts in this directory.
const LIST_DIR: &str = "/var/run/nvidia-container-devices";
/// Sockets of the kubelet that device plugins and exporters of metrics mount.
const SOCKET_DIRS: [&str; 2] = ["device-plugins", "pod-resources"];
/// One of these exists on a machine with NVIDIA's driver.
const DRIVER_FILES: [&str; 2] = ["/proc/driver/nvidia", "/dev/nvidiactl"];
const REMEDY: &str = "Install the NVIDIA Container Toolkit on the node, and run \
                      `nvidia-ctk cdi generate --output=/etc/cdi/nvidia.yaml`";

/// The reason why a container starts without the GPUs that its variable names.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum IgnoredVariable {
    #[error("{VARIABLE} has no effect in an unprivileged container: request the resource nvidia.com/gpu")]
    Unprivileged,
    #[error("{VARIABLE} has no effect: {0}. {REMEDY}")]
    Unresolvable(String),
}

/// GPUs that a container requests with the variable.
#[derive(Debug, PartialEq, Eq)]
pub enum GpuRequest {
    /// Names of CDI devices.
    Allowed(BTreeSet<String>),
    Denied,
}

impl GpuRequest {
    /// Returns the request of a container without allocated GPUs. An unprivileged container makes none by its image
    /// alone, unless its pod has NVIDIA's RuntimeClass.
    pub fn from_container(
        spec: &ContainerSpec,
        image_env: &[String],
        runtime_class: Option<&str>,
        data_dir: &Path,
    ) -> Option<GpuRequest> {
        let in_pod = spec.env.expose().iter().rfind(|(name, _)| name == VARIABLE);
        let in_image =
            || image_env.iter().rev().find_map(|pair| pair.strip_prefix(VARIABLE)?.strip_prefix('='));
        let names: BTreeSet<String> =
            device_names(in_pod.map(|(_, value)| value.as_str()).or_else(in_image)?).collect();
        let kubelet_dirs = [Path::new("/var/lib/kubelet"), data_dir];
        let mut socket_dirs = kubelet_dirs.iter().flat_map(|dir| SOCKET_DIRS.map(|name| dir.join(name)));
        let is_mounted = |dir: PathBuf| spec.mounts.iter().any(|mount| mount.host_path.starts_with(&dir));
        if names.is_empty() {
            None
        } else if spec.privileged || socket_dirs.any(is_mounted) {
            Some(GpuRequest::Allowed(names))
        } else {
            (in_pod.is_some() || runtime_class == Some(NVIDIA)).then_some(GpuRequest::Denied)
        }
    }

    /// Returns the edits for the GPUs. Blocking.
    pub fn resolve(self, cdi_dirs: &[PathBuf]) -> Result<Vec<cdi::Edits>, IgnoredVariable> {
        match self {
            GpuRequest::Allowed(names) => {
                cdi::resolve(cdi_dirs, names).map_err(IgnoredVariable::Unresolvable)
            }
            GpuRequest::Denied => Err(IgnoredVariable::Unprivileged),
        }
    }
}

/// Blocking.
pub fn has_driver() -> bool {
    DRIVER_FILES.iter().any(|path| Path::new(path).exists())
}

/// Returns whether a CDI device is one of NVIDIA's device plugin or DRA driver.
pub fn is_gpu(name: &str) -> bool {
    name.contains("nvidia.com/")
}

/// Returns the CDI devices that a device plugin names in the variable.
pub fn allocated_devices(response: &ContainerAllocateResponse) -> Vec<String> {
    match response.envs.get(VARIABLE).map_or("", String::as_str) {
        LIST_DIR => {
            let paths = response.mounts.iter().map(|mount| Path::new(&mount.container_path));
            let listed = paths.filter(|path| path.parent() == Some(Path::new(LIST_DIR)));
            listed.filter_map(|path| path.file_name()?.to_str()).flat_map(device_names).collect()
        }
        ids => device_names(ids).collect(),
    }
}

/// Adds the command that writes the specification to an error of resolving `names`, if they need that one.
pub fn with_remedy(error: String, names: &BTreeSet<String>) -> String {
    if names.iter().any(|name| name.starts_with(DEVICE_PREFIX)) {
        format!("{error}. {REMEDY}")
    } else {
        error
    }
}

/// Converts a list of indexes, UUIDs or qualified names. It never yields the device of another vendor.
fn device_names(list: &str) -> impl Iterator<Item = String> {
    let ids = list.split(',').filter_map(|id| id.trim().rsplit('=').next());
    ids.filter(|id| !matches!(*id, "" | "void" | "none")).map(|id| format!("{DEVICE_PREFIX}{id}"))
}

#[cfg(test)]
mod tests {
    use runtime::Mount;

    use super::*;

    #[test]
    fn only_containers_with_access_to_the_node_get_gpus_by_the_variable() {
        let allowed = |id: &str| Some(GpuRequest::Allowed([format!("nvidia.com/gpu={id}")].into()));
        let plugins = "/var/lib/kubelet/device-plugins";
        // The value in the pod, a mounted directory, `privileged`, the RuntimeClass. The image has `all`.
        for (value, mounted, privileged, class, expected) in [
            (None, "/media", false, None, None),
            (None, "/media", false, Some("nvidia"), Some(GpuRequest::Denied)),
            (Some("all"), "/media", false, None, Some(GpuRequest::Denied)),
            (Some("all"), "/data/pods/a/volumes/device-plugins", false, None, Some(GpuRequest::Denied)),
            (None, "/media", true, None, allowed("all")),
            (Some("1"), plugins, false, None, allowed("1")),
            (None, "/data/pod-resources", false, None, allowed("all")),
            (Some("example.com/disk=0"), plugins, false, None, allowed("0")),
            (Some("void"), plugins, true, None, None),
            (Some(""), plugins, true, None, None),
        ] {
            let env = Vec::from_iter(value.map(|value| (VARIABLE.to_owned(), value.to_owned())));
            let mounts = vec![Mount { host_path: mounted.into(), ..Mount::default() }];
            let spec = ContainerSpec { env: env.into(), mounts, privileged, ..ContainerSpec::default() };
            let image = [format!("{VARIABLE}=all"), format!("{VARIABLE}_X=0")];
            let request = GpuRequest::from_container(&spec, &image, class, Path::new("/data"));
            assert_eq!(request, expected, "{value:?} {mounted} {privileged} {class:?}");
        }
    }

    #[test]
    fn a_missing_specification_is_reported_with_the_command_that_writes_it() {
        let names = BTreeSet::from_iter(device_names("all"));
        assert!(with_remedy(String::new(), &names).contains("nvidia-ctk cdi generate"));
        let error = GpuRequest::Allowed(names).resolve(&[]).unwrap_err();
        assert!(error.to_string().contains("nvidia-ctk cdi generate"), "{error}");
    }
}
