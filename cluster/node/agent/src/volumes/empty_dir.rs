//! `emptyDir` volumes: a directory or memory file system with the lifetime of its pod.

use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;
use std::{fs, io};

use api::formats::quantity::Quantity;
use k8s_openapi::api::core::v1::{EmptyDirVolumeSource, Pod};

use super::layout::{is_mounted, mount};
use super::ownership::fs_group;
use crate::pod::{spec, total};

const HUGE_PAGES: &str = "hugepages-";

/// Error of an `emptyDir` volume.
#[derive(Debug, thiserror::Error)]
pub enum EmptyDirError {
    #[error("emptyDir: {0}")]
    Io(#[from] io::Error),
    #[error("medium {0}: hugePages storage requested, but there is no resource request for huge pages")]
    NoHugePages(String),
    #[error("medium: {0} can't be used if container requests multiple huge page sizes")]
    ManyPageSizes(String),
    #[error("unknown storage medium {0:?}")]
    UnknownMedium(String),
}

/// File system to mount for the volume, with its options; `None` for a plain directory. `node_memory`: the node's
/// allocatable memory in bytes. Pure.
fn file_system(
    pod: &Pod,
    source: &EmptyDirVolumeSource,
    node_memory: i64,
) -> Result<Option<(&'static str, String)>, EmptyDirError> {
    match source.medium.as_deref().unwrap_or("") {
        "" => Ok(None),
        "Memory" => Ok(Some(("tmpfs", format!("mode=0777,size={}", memory_size(pod, source, node_memory))))),
        medium if !medium.starts_with("HugePages") => Err(EmptyDirError::UnknownMedium(medium.to_owned())),
        medium => {
            page_size(pod, medium).map(|size| Some(("hugetlbfs", format!("mode=0777,pagesize={size}"))))
        }
    }
}

/// Size of a memory volume in bytes: the smallest of the volume's limit, the pod's memory limit and the node's memory.
fn memory_size(pod: &Pod, source: &EmptyDirVolumeSource, node_memory: i64) -> i64 {
    let of_pod =
        total::limits(pod).get("memory").filter(|_| total::is_limited(pod, "memory")).map(Quantity::value);
    let own = source.size_limit.as_ref().map(|limit| Quantity::from(limit).value());
    let all = [own, of_pod, Some(node_memory)];
    all.into_iter().flatten().filter(|size| *size > 0).min().unwrap_or(0)
}

/// Huge page size in the kernel's notation (`2M`). `HugePages` means the only size that the containers request;
/// `HugePages-2Mi` names the size.
fn page_size(pod: &Pod, medium: &str) -> Result<String, EmptyDirError> {
    let s = spec::spec(pod);
    let containers = s.containers.iter().chain(s.init_containers.iter().flatten());
    let resources = containers.filter_map(|c| c.resources.as_ref()).chain(&s.resources);
    let requests = resources.flat_map(|r| r.requests.iter().flatten());
    let mut sizes: Vec<&str> = requests.filter_map(|(name, _)| name.strip_prefix(HUGE_PAGES)).collect();
    sizes.sort_unstable();
    sizes.dedup();
    if let Some(named) = medium.strip_prefix("HugePages-") {
        sizes.retain(|size| *size == named);
    }
    match sizes.as_slice() {
        [] => Err(EmptyDirError::NoHugePages(medium.to_owned())),
        [size] => Ok(size.trim_end_matches('i').to_owned()),
        _ => Err(EmptyDirError::ManyPageSizes(medium.to_owned())),
    }
}

/// Creates the volume unless it exists. Blocking.
pub fn set_up(
    dir: &Path,
    pod: &Pod,
    source: &EmptyDirVolumeSource,
    node_memory: i64,
) -> Result<(), EmptyDirError> {
    if let Some((kind, options)) = file_system(pod, source, node_memory)? {
        // The directory alone proves nothing: a memory file system does not survive a reboot.
        if !is_mounted(dir)? {
            fs::create_dir_all(dir)?;
            mount(dir, kind, &options)?;
            // The sticky bit is the kernel's default for tmpfs, which the kubelet keeps.
            share(dir, pod, if kind == "tmpfs" { 0o1777 } else { 0o777 })?;
        }
    } else if !dir.exists() {
        // Gets its final name when it is complete, so that an existing directory is usable even after a crash.
        let fresh = dir.with_extension("new");
        fs::create_dir_all(&fresh)?;
        share(&fresh, pod, 0o777)?;
        fs::rename(&fresh, dir)?;
    }
    Ok(())
}

/// All users in the pod can write. New files belong to its `fsGroup`, if it has one.
fn share(dir: &Path, pod: &Pod, mode: u32) -> io::Result<()> {
    let group = fs_group(pod);
    chown(dir, None, group)?;
    fs::set_permissions(dir, fs::Permissions::from_mode(if group.is_some() { mode | 0o2000 } else { mode }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn pod(resources: Value) -> Pod {
        let containers = json!([{"name": "c", "resources": resources}]);
        serde_json::from_value(json!({"spec": {"containers": containers}})).unwrap()
    }

    #[test]
    fn memory_volumes_have_the_smallest_of_the_limits() {
        for (resources, source, expected) in [
            (json!({}), json!({"medium": "Memory"}), "mode=0777,size=9000"),
            (json!({}), json!({"medium": "Memory", "sizeLimit": "1k"}), "mode=0777,size=1000"),
            (json!({"limits": {"memory": "2k"}}), json!({"medium": "Memory"}), "mode=0777,size=2000"),
            (
                json!({"limits": {"memory": "2k"}}),
                json!({"medium": "Memory", "sizeLimit": "3k"}),
                "mode=0777,size=2000",
            ),
        ] {
            let source = serde_json::from_value(source).unwrap();
            let (kind, options) = file_system(&pod(resources), &source, 9000).unwrap().unwrap();
            assert_eq!((kind, options.as_str()), ("tmpfs", expected));
        }
    }

    #[test]
    fn huge_page_volumes_have_the_requested_page_size() {
        let one = json!({"requests": {"hugepages-2Mi": "4Mi"}});
        let two = json!({"requests": {"hugepages-2Mi": "4Mi", "hugepages-1Gi": "1Gi"}});
        for (resources, medium, expected) in [
            (one.clone(), "HugePages", Some("mode=0777,pagesize=2M")),
            (one.clone(), "memory", None),
            (one, "HugePages-1Gi", None),
            (two.clone(), "HugePages-1Gi", Some("mode=0777,pagesize=1G")),
            (two, "HugePages", None),
            (json!({}), "HugePages", None),
        ] {
            let source = serde_json::from_value(json!({"medium": medium})).unwrap();
            let found = file_system(&pod(resources), &source, 9000).ok().flatten();
            assert_eq!(found.as_ref().map(|(_, options)| options.as_str()), expected, "{medium}");
        }
    }

    #[test]
    fn empty_dirs_are_writable_for_all_users() {
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path().join("v");
        let source = EmptyDirVolumeSource::default();
        for _again in 0..2 {
            set_up(&volume, &pod(json!({})), &source, 0).unwrap();
            assert_eq!(fs::metadata(&volume).unwrap().permissions().mode() & 0o7777, 0o777);
        }
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn memory_volumes_are_sticky_and_within_the_pod_level_limit() {
        let source = serde_json::from_value(json!({"medium": "Memory"})).unwrap();
        for (group, expected) in [(None, 0o1777), (Some(123), 0o3777)] {
            let spec = json!({"containers": [{"name": "c"}], "securityContext": {"fsGroup": group},
                "resources": {"limits": {"memory": "1Mi"}}});
            let dir = tempfile::tempdir().unwrap();
            set_up(dir.path(), &serde_json::from_value(json!({"spec": spec})).unwrap(), &source, 1 << 30)
                .unwrap();
            let found = fs::metadata(dir.path());
            let size = rustix::fs::statvfs(dir.path());
            super::super::layout::unmount_below(dir.path()).unwrap();
            assert_eq!(found.unwrap().permissions().mode() & 0o7777, expected);
            assert_eq!(size.map(|size| size.f_blocks * size.f_frsize), Ok(1 << 20));
        }
    }
}
