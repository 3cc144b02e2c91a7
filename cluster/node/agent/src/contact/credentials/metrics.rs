//! Metrics about the node's certificates, under the kubelet's names.

use jiff::Timestamp;
use prometheus::{IntCounter, IntGauge, Registry};

use super::files::{Credentials, Identity};

pub struct CertificateMetrics {
    /// Of the client certificate, and of the serving certificate.
    seconds_left: [IntGauge; 2],
    pub(super) renew_errors: [IntCounter; 2],
}

impl CertificateMetrics {
    /// # Errors
    /// The registry has these metrics already.
    pub fn register(registry: &Registry) -> Result<Self, prometheus::Error> {
        let seconds_left = [
            IntGauge::new(
                "kubelet_certificate_manager_client_ttl_seconds",
                "Time until the client certificate expires.",
            )?,
            IntGauge::new(
                "kubelet_certificate_manager_server_ttl_seconds",
                "Time until the serving certificate expires.",
            )?,
        ];
        let renew_errors = [
            IntCounter::new(
                "kubelet_certificate_manager_client_expiration_renew_errors",
                "Failed renewals of the client certificate.",
            )?,
            IntCounter::new(
                "kubelet_server_expiration_renew_errors",
                "Failed renewals of the serving certificate.",
            )?,
        ];
        seconds_left.iter().try_for_each(|gauge| registry.register(Box::new(gauge.clone())))?;
        renew_errors.iter().try_for_each(|counter| registry.register(Box::new(counter.clone())))?;
        Ok(Self { seconds_left, renew_errors })
    }

    pub(super) fn update(&self, credentials: &Credentials) {
        let identities = [Some(&credentials.client), credentials.serving.as_ref()];
        for (gauge, identity) in self.seconds_left.iter().zip(identities) {
            if let Some(Ok(info)) = identity.map(Identity::info) {
                gauge.set(info.not_after.duration_since(Timestamp::now()).as_secs());
            }
        }
    }
}
