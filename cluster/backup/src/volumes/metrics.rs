//! Metrics of the claims that ask for backups. They are the same on all active servers.

use std::collections::HashMap;

use prometheus::{IntGaugeVec, Opts, Registry};
use rules::volume_backups::VolumeRecord;

pub(super) struct VolumeMetrics {
    last_success: IntGaugeVec,
    failing: IntGaugeVec,
    shown: Vec<[String; 2]>,
}

impl VolumeMetrics {
    pub fn new(registry: &Registry) -> VolumeMetrics {
        let last_success = IntGaugeVec::new(
            Opts::new(
                "trireme_volume_backup_last_success_timestamp_seconds",
                "Time of the last backup of a claim that asks for backups, in seconds since the Unix epoch; 0 without one.",
            ),
            &["namespace", "persistentvolumeclaim"],
        )
        .expect("valid metric");
        let failing = IntGaugeVec::new(
            Opts::new("trireme_volume_backup_failing", "1 if the last backup of a claim has failed."),
            &["namespace", "persistentvolumeclaim"],
        )
        .expect("valid metric");
        for gauge in [&last_success, &failing] {
            if let Err(error) = registry.register(Box::new(gauge.clone())) {
                tracing::warn!(%error, "metrics of volume backups are not registered");
            }
        }
        VolumeMetrics { last_success, failing, shown: Vec::new() }
    }

    /// Replaces all samples. The keys are the namespaces and names of claims.
    pub fn show(&mut self, claims: HashMap<[String; 2], &VolumeRecord>) {
        for [namespace, name] in self.shown.iter().filter(|claim| !claims.contains_key(*claim)) {
            for gauge in [&self.last_success, &self.failing] {
                gauge.remove_label_values(&[namespace.as_str(), name.as_str()]).expect("the sample was set");
            }
        }
        for ([namespace, name], record) in &claims {
            let labels = [namespace.as_str(), name.as_str()];
            self.last_success
                .with_label_values(&labels)
                .set(record.backups.first().map_or(0, |last| last.at.as_second()));
            self.failing.with_label_values(&labels).set(record.failure.is_some().into());
        }
        self.shown = claims.into_keys().collect();
    }
}
