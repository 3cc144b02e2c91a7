//! Metrics about this server's certificates and the rotation of CAs, from the reports in the store.

use pki::rotation::{Phase, STATE_CONFIG_MAP, State, end_of_phase};
use prometheus::{IntGauge, IntGaugeVec, Opts, Registry};
use registry::storage::View;

use crate::peers::key_reports::{CONFIG_MAPS, reports};

pub(crate) struct CertificateMetrics {
    expiry: IntGaugeVec,
    next_phase: IntGauge,
}

impl CertificateMetrics {
    pub(super) fn new(registry: &Registry) -> Result<Self, prometheus::Error> {
        let expiry = Opts::new(
            "trireme_certificate_expiration_timestamp_seconds",
            "Time at which a certificate or CA of this server expires; of several for one usage, the last.",
        );
        let metrics = Self {
            expiry: IntGaugeVec::new(expiry, &["usage"])?,
            next_phase: IntGauge::new(
                "trireme_key_rotation_next_phase_timestamp_seconds",
                "Time at which the next phase of the rotation of CAs and keys is due; 0 without a rotation.",
            )?,
        };
        registry.register(Box::new(metrics.expiry.clone()))?;
        registry.register(Box::new(metrics.next_phase.clone()))?;
        Ok(metrics)
    }

    pub(crate) fn update(&self, view: &View, member: u64) {
        let mut certificates = reports(view).remove(&member).unwrap_or_default().certificates;
        certificates.sort_by_key(|certificate| std::cmp::Reverse(certificate.not_after));
        let mut seen = std::collections::BTreeSet::new();
        for certificate in certificates.iter().filter(|certificate| seen.insert(&certificate.usage)) {
            self.expiry.with_label_values(&[&certificate.usage]).set(certificate.not_after.as_second());
        }
        let rotation = state(view).filter(|state| state.phase != Phase::Stable);
        self.next_phase.set(rotation.map_or(0, |state| end_of_phase(&state, None).as_second()));
    }
}

fn state(view: &View) -> Option<State> {
    let map: api::json::Value = view.get(&format!("{CONFIG_MAPS}{STATE_CONFIG_MAP}"))?.parse().ok()?;
    serde_json::from_str(map["data"]["state"].as_str()?).ok()
}
