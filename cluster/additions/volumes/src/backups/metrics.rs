//! Metrics of the backups of claims. They are the same on all active servers.

use std::collections::HashMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::PersistentVolume;
use prometheus::{IntGaugeVec, Opts, Registry};

use crate::identity::Owner;
use crate::kinds::Record;

/// Values by the namespace and the name of a claim.
type Samples = HashMap<[String; 2], i64>;

struct Family {
    family: IntGaugeVec,
    shown: Samples,
}

pub(super) struct VolumeMetrics {
    last_success: Family,
    failing: Family,
    damaged: Family,
}

impl Family {
    fn new(registry: &Registry, name: &str, help: &str) -> Family {
        let family = IntGaugeVec::new(Opts::new(name, help), &["namespace", "persistentvolumeclaim"])
            .expect("valid metric");
        if let Err(error) = registry.register(Box::new(family.clone())) {
            tracing::warn!(%error, "metrics of volume backups are not registered");
        }
        Family { family, shown: Samples::new() }
    }

    fn show(&mut self, samples: Samples) {
        for labels in self.shown.keys().filter(|labels| !samples.contains_key(*labels)) {
            self.family.remove_label_values(labels).expect("the sample was set");
        }
        samples.iter().for_each(|(labels, value)| self.family.with_label_values(labels).set(*value));
        self.shown = samples;
    }
}

impl VolumeMetrics {
    pub fn new(registry: &Registry) -> VolumeMetrics {
        let last_success = Family::new(
            registry,
            "trireme_volume_backup_last_success_timestamp_seconds",
            "Time of the last backup of a claim that asks for backups, in seconds since the Unix epoch; 0 without one.",
        );
        let failing = Family::new(
            registry,
            "trireme_volume_backup_failing",
            "1 if the last backup of a claim has failed.",
        );
        let damaged =
            Family::new(registry, "trireme_volume_backups_damaged", "Backups of a claim that lack data.");
        VolumeMetrics { last_success, failing, damaged }
    }

    /// Replaces all samples. `asking`: the volumes whose claims ask for backups.
    pub fn show(&mut self, asking: &[(Arc<PersistentVolume>, Arc<Record>)], records: &[Arc<Record>]) {
        let labels = |owner: Owner| [owner.namespace, owner.claim];
        let samples = |value: fn(&PersistentVolume, &Record) -> i64| {
            asking
                .iter()
                .map(|(volume, record)| (labels(Owner::from_volume(volume)), value(volume, record)))
                .collect()
        };
        self.last_success
            .show(samples(|volume, record| record.last_success(volume).map_or(0, |at| at.as_second())));
        self.failing.show(samples(|_, record| record.failure.is_some().into()));
        let mut damaged: Samples = samples(|_, _| 0);
        for backup in
            records.iter().flat_map(|record| &record.backups).filter(|backup| backup.damage.is_some())
        {
            *damaged.entry(labels(backup.owner.clone())).or_default() += 1;
        }
        self.damaged.show(damaged);
    }
}
