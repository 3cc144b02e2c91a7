//! Mount points inside of volumes from the API. The runtime cannot create them, because these volumes are read-only. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use k8s_openapi::api::core::v1::{Pod, VolumeMount};

use super::content::Payload;
use crate::pod::spec;

/// Returns the directories that `volume` needs for other volumes, relative to its root.
pub fn mount_points(pod: &Pod, volume: &str, files: &Payload) -> BTreeSet<PathBuf> {
    let s = spec::spec(pod);
    let regular = s.containers.iter().chain(s.init_containers.iter().flatten()).map(|c| &c.volume_mounts);
    let ephemeral = s.ephemeral_containers.iter().flatten().map(|c| &c.volume_mounts);
    let may_be_file = |mount: &VolumeMount| {
        has_sub_path(mount)
            || s.volumes.iter().flatten().any(|v| v.name == mount.name && v.host_path.is_some())
    };
    let mut points = BTreeSet::new();
    for mounts in regular.chain(ephemeral).flatten().filter(|all| all.iter().any(|m| m.name == volume)) {
        let by_path: BTreeMap<_, _> = mounts.iter().map(|m| (cleaned(&m.mount_path), m)).collect();
        // In this order, each mount follows the mounts that contain it.
        let mut enclosing: Vec<(&[&str], &VolumeMount)> = Vec::new();
        for (path, &inner) in &by_path {
            enclosing.retain(|(root, _)| path.starts_with(root));
            if let Some(&(root, outer)) = enclosing.last()
                && outer.name == volume
                && !has_sub_path(outer)
            {
                let point = path[root.len()..].join("/");
                let replaces_file = files.contains_key(&point) && may_be_file(inner);
                // Names that begin with two dots are reserved for atomic updates.
                if !replaces_file && !point.starts_with("..") {
                    points.insert(PathBuf::from(point));
                }
            }
            enclosing.push((path.as_slice(), inner));
        }
    }
    points
}

fn has_sub_path(mount: &VolumeMount) -> bool {
    mount.sub_path.iter().chain(&mount.sub_path_expr).any(|path| !path.is_empty())
}

/// Returns the components of a path, with `.` and `..` resolved.
fn cleaned(path: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => _ = parts.pop(),
            _ => parts.push(part),
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::content::File;
    use super::*;

    #[test]
    fn directly_nested_mounts_get_a_directory() {
        let files =
            Payload::from([("key".to_owned(), File { data: Vec::<u8>::new().into(), mode: 0, owner: None })]);
        for (paths, sub_path, expected) in [
            ("/etc/app/certs/ etc/app/a/b", "", "a/b certs"),
            ("/etc/app/a /etc/app/a-b /etc/app/a/c", "", "a a-b"),
            ("/etc /etc/apple /etc/app/../x /etc/app/..data", "", ""),
            ("/etc/app/key", "", "key"),
            ("/etc/app/key", "file", ""),
        ] {
            let inner =
                paths.split(' ').map(|path| json!({"name": "w", "mountPath": path, "subPath": sub_path}));
            let mounts: Vec<_> = inner.chain([json!({"name": "v", "mountPath": "/etc/app/"})]).collect();
            let pod = json!({"spec": {"containers": [{"name": "c", "volumeMounts": mounts}]}});
            let expected: BTreeSet<_> = expected.split_whitespace().map(PathBuf::from).collect();
            assert_eq!(mount_points(&serde_json::from_value(pod).unwrap(), "v", &files), expected, "{paths}");
        }
    }
}
