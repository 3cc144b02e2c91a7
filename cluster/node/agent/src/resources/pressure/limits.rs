//! Pods that exceed their own disk limits. Pure.

use api::formats::quantity::Quantity;
use k8s_openapi::api::core::v1::Pod;

use crate::containers::disk_usage::PodDisk;
use crate::pod::{qos, spec, total};

const DISK: &str = "ephemeral-storage";

/// Returns whether the pod has any disk limit. Usage is computed only for such pods.
pub fn are_set(pod: &Pod) -> bool {
    let s = spec::spec(pod);
    let mut volumes = s.volumes.iter().flatten().filter_map(|v| v.empty_dir.as_ref());
    volumes.any(|e| e.size_limit.is_some()) || total::limits(pod).get(DISK).is_some_and(|q| !q.is_zero())
}

/// Message for the first limit that `used` exceeds, in the kubelet's wording.
pub fn exceeded(pod: &Pod, used: &PodDisk) -> Option<String> {
    let s = spec::spec(pod);
    for volume in s.volumes.iter().flatten() {
        let limit = volume.empty_dir.as_ref().and_then(|e| e.size_limit.as_ref());
        let Some(limit) = limit.filter(|l| Quantity::from(*l).value() > 0) else { continue };
        if used.volumes.get(&volume.name).is_some_and(|u| u.used_bytes as i64 > Quantity::from(limit).value())
        {
            return Some(format!(
                "Usage of EmptyDir volume {:?} exceeds the limit {:?}. ",
                volume.name, limit.0
            ));
        }
    }
    // As in Kubernetes, a pod has a limit as soon as one of its containers has one.
    let of_pod = total::limits(pod).get(DISK).filter(|q| !q.is_zero()).copied();
    if let Some(limit) = of_pod.filter(|limit| used.total().used_bytes as i64 > limit.value()) {
        return Some(format!(
            "Pod ephemeral local storage usage exceeds the total limit of containers {limit}. "
        ));
    }
    s.containers.iter().find_map(|c| {
        let limit = qos::limit_milli(c, DISK)?;
        let own = used.containers.get(&c.name)?;
        let written = own.rootfs.used_bytes + own.logs.used_bytes;
        let text = c.resources.as_ref()?.limits.as_ref()?.get(DISK)?;
        let is_over = i128::from(written) * 1000 > i128::from(limit);
        is_over.then(|| {
            format!("Container {} exceeded its local ephemeral storage limit {:?}. ", c.name, text.0)
        })
    })
}

#[cfg(test)]
mod tests {
    use runtime::FsUsage;
    use serde_json::json;

    use super::*;
    use crate::containers::disk_usage::ContainerDisk;

    #[test]
    fn limits_on_volumes_pods_and_containers() {
        let container =
            |name: &str, limit: &str| json!({"name": name, "resources": {"limits": {DISK: limit}}});
        let pod: Pod = serde_json::from_value(json!({"spec": {
            "containers": [container("a", "1Mi"), container("b", "2Mi")],
            "volumes": [{"name": "v", "emptyDir": {"sizeLimit": "1Ki"}}, {"name": "w", "emptyDir": {}}]}}))
        .unwrap();
        let disk = |a: u64, b: u64, v: u64, w: u64| {
            let usage = |bytes| FsUsage { used_bytes: bytes, inodes: 1 };
            let of = |log: u64, root: u64| ContainerDisk { rootfs: usage(root), logs: usage(log) };
            PodDisk {
                containers: [("a".to_owned(), of(0, a)), ("b".to_owned(), of(b, 0))].into(),
                volumes: [("v".to_owned(), usage(v)), ("w".to_owned(), usage(w))].into(),
                ..PodDisk::default()
            }
        };
        let mib = 1 << 20;
        let cases = [
            (disk(mib, 2 * mib, 0, 0), None),
            (disk(0, 0, 1025, 0), Some("Usage of EmptyDir volume \"v\" exceeds the limit \"1Ki\". ")),
            (
                disk(0, 0, 0, 3 * mib + 1),
                Some("Pod ephemeral local storage usage exceeds the total limit of containers 3Mi. "),
            ),
            (
                disk(mib + 1, 0, 0, 0),
                Some("Container a exceeded its local ephemeral storage limit \"1Mi\". "),
            ),
        ];
        for (used, expected) in cases {
            assert_eq!(exceeded(&pod, &used).as_deref(), expected);
        }
        assert!(are_set(&pod));
        let free: Pod = serde_json::from_value(json!({"spec": {"containers": [{"name": "a"}],
            "volumes": [{"name": "w", "emptyDir": {}}]}}))
        .unwrap();
        assert!(!are_set(&free));
    }
}
