//! `kubelet_volume_stats_*`: usage of volumes with claims. Each claim is reported once, however many pods use it.

use std::collections::BTreeMap;

use super::StatsProvider;
use super::text::Text;
use crate::pod::spec;
use crate::volumes::persistent::csi::VolumeUsage;

type Value = fn(&VolumeUsage) -> Option<f64>;

const FAMILIES: [(&str, &str, Value); 7] = [
    ("capacity_bytes", "Capacity in bytes of the volume", |u| Some(u.bytes[1] as f64)),
    ("available_bytes", "Number of available bytes in the volume", |u| Some(u.bytes[0] as f64)),
    ("used_bytes", "Number of used bytes in the volume", |u| Some(u.bytes[2] as f64)),
    ("inodes", "Maximum number of inodes in the volume", |u| Some(u.inodes[1] as f64)),
    ("inodes_free", "Number of free inodes in the volume", |u| Some(u.inodes[0] as f64)),
    ("inodes_used", "Number of used inodes in the volume", |u| Some(u.inodes[2] as f64)),
    (
        "health_status_abnormal",
        "Abnormal volume health status. The count is either 1 or 0. 1 indicates the volume is unhealthy, 0 indicates \
         volume is healthy",
        |u| u.abnormal.map(|is| f64::from(u8::from(is))),
    ),
];

pub fn volumes(provider: &StatsProvider) -> Vec<u8> {
    let mut claims: BTreeMap<(String, String), VolumeUsage> = BTreeMap::new();
    let views = provider.workers.views();
    for pod in views.iter().filter(|view| view.state.is_live()).map(|view| &view.state.pod) {
        for volume in provider.storage.latest(spec::uid(pod)).iter().flat_map(|storage| &storage.volumes) {
            if let Some(claim) = &volume.claim {
                claims.entry((spec::namespace(pod).to_owned(), claim.clone())).or_insert(volume.usage);
            }
        }
    }
    write_claims(&claims)
}

fn write_claims(claims: &BTreeMap<(String, String), VolumeUsage>) -> Vec<u8> {
    let mut text = Text::default();
    for (name, help, value) in FAMILIES {
        let name = format!("kubelet_volume_stats_{name}");
        text.family(&name, "gauge", help);
        for ((namespace, claim), usage) in claims {
            let labels = [("namespace", namespace.as_str()), ("persistentvolumeclaim", claim.as_str())];
            if let Some(value) = value(usage) {
                text.sample(&name, &labels, value, None);
            }
        }
    }
    text.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_reported_by_claim() {
        let usage = VolumeUsage { bytes: [1, 3, 2], inodes: [4, 9, 5], abnormal: None };
        let text = write_claims(&BTreeMap::from([(("ns".to_owned(), "c".to_owned()), usage)]));
        let text = String::from_utf8(text).unwrap();
        let labels = r#"{namespace="ns",persistentvolumeclaim="c"}"#;
        for (name, value) in
            [("capacity_bytes", 3), ("available_bytes", 1), ("used_bytes", 2), ("inodes_free", 4)]
        {
            let line = format!("kubelet_volume_stats_{name}{labels} {value}");
            assert!(text.lines().any(|l| l == line), "{line}\n{text}");
        }
        assert!(!text.contains("abnormal{"), "no driver has reported a condition");
    }
}
