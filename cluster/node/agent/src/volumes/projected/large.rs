//! Large volumes from ConfigMaps and Secrets. Unlike small ones, they are not compared with their files again when another
//! volume of the pod changes.

use std::collections::HashMap;

use k8s_openapi::api::core::v1::Volume;

use super::content::references;
use crate::pod_settings::env::{ReferencedObjects, SourceRef};

const LARGE_BYTES: usize = 256 << 10;

/// By name: the versions of the objects that were written, and the bytes.
#[derive(Default)]
pub(crate) struct LargeVolumes(HashMap<String, (Vec<Option<String>>, usize)>);

fn versions(objects: &ReferencedObjects, volume: &Volume) -> Vec<Option<String>> {
    let metadata = |source| match source {
        SourceRef::ConfigMap(name) => Some(&objects.config_maps.get(&name)?.metadata),
        SourceRef::Secret(name) => Some(&objects.secrets.get(&name)?.metadata),
        SourceRef::TrustBundles => None,
    };
    references(volume).into_iter().map(|source| metadata(source)?.resource_version.clone()).collect()
}

impl LargeVolumes {
    /// Notes that a volume was written.
    pub fn note(&mut self, objects: &ReferencedObjects, volume: &Volume, bytes: usize) {
        let mut sources = volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten());
        let has_only_objects = volume.downward_api.is_none()
            && sources.all(|source| source.secret.is_some() || source.config_map.is_some());
        self.0.remove(&volume.name);
        if bytes >= LARGE_BYTES && has_only_objects {
            self.0.insert(volume.name.clone(), (versions(objects, volume), bytes));
        }
    }

    /// Returns whether a volume needs no writing, and then adds its bytes.
    pub fn is_unchanged(&self, objects: &ReferencedObjects, volume: &Volume, used_bytes: &mut usize) -> bool {
        let known = self.0.get(&volume.name).filter(|(written, _)| *written == versions(objects, volume));
        known.map(|(_, bytes)| *used_bytes += bytes).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn only_large_volumes_of_unchanged_objects_are_skipped() {
        let objects = |version: &str| ReferencedObjects {
            secrets: [("a".into(), from_value(json!({"metadata": {"resourceVersion": version}})).unwrap())]
                .into(),
            ..ReferencedObjects::default()
        };
        let secret = json!({"secret": {"name": "a"}});
        for (sources, bytes, version, expected) in [
            (json!([secret]), LARGE_BYTES, "1", true),
            (json!([secret]), LARGE_BYTES, "2", false),
            (json!([secret]), 100, "1", false),
            (json!([secret, {"serviceAccountToken": {"path": "token"}}]), LARGE_BYTES, "1", false),
        ] {
            let volume = from_value(json!({"name": "v", "projected": {"sources": sources}})).unwrap();
            let mut large = LargeVolumes::default();
            let mut used = 0;
            large.note(&objects("1"), &volume, bytes);
            assert_eq!(
                (large.is_unchanged(&objects(version), &volume, &mut used), used > 0),
                (expected, expected)
            );
        }
    }
}
