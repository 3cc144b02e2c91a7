//! Encryption metrics with Kubernetes' names.

use std::time::Duration;

use prometheus::{GaugeVec, HistogramOpts, HistogramVec, IntCounterVec, IntGaugeVec, Opts, Registry};

/// Kubernetes' buckets for calls of KMS plugins, in seconds.
const KMS_BUCKETS: &[f64] = &[0.000_1, 0.000_4, 0.001_6, 0.006_4, 0.025_6, 0.1, 0.4, 1.6, 6.5, 26.0, 52.0];

#[derive(Clone, Debug)]
pub(crate) struct Metrics {
    kms_calls: HistogramVec,
    reloads: IntCounterVec,
    last_reload: GaugeVec,
    transformations: IntCounterVec,
    dek_sources: IntGaugeVec,
}

impl Metrics {
    pub(crate) fn new(registry: &Registry) -> Result<Self, prometheus::Error> {
        let metrics = Self {
            kms_calls: HistogramVec::new(
                HistogramOpts::new(
                    "apiserver_envelope_encryption_kms_operations_latency_seconds",
                    "Duration of KMS operations by gRPC status code.",
                )
                .buckets(KMS_BUCKETS.to_vec()),
                &["provider_name", "method_name", "grpc_status_code"],
            )?,
            reloads: IntCounterVec::new(
                Opts::new(
                    "apiserver_encryption_config_controller_automatic_reloads_total",
                    "Reloads of the encryption configuration by status.",
                ),
                &["status"],
            )?,
            last_reload: GaugeVec::new(
                Opts::new(
                    "apiserver_encryption_config_controller_automatic_reload_last_timestamp_seconds",
                    "Time of the last reload of the encryption configuration by status.",
                ),
                &["status"],
            )?,
            transformations: IntCounterVec::new(
                Opts::new(
                    "apiserver_storage_transformation_operations_total",
                    "Objects that were encrypted (to_storage) and decrypted (from_storage).",
                ),
                &["resource", "transformation_type", "status"],
            )?,
            dek_sources: IntGaugeVec::new(
                Opts::new(
                    "apiserver_envelope_encryption_dek_source_cache_size",
                    "Decrypted data encryption keys in this server's cache.",
                ),
                &["provider_name"],
            )?,
        };
        registry.register(Box::new(metrics.kms_calls.clone()))?;
        registry.register(Box::new(metrics.reloads.clone()))?;
        registry.register(Box::new(metrics.last_reload.clone()))?;
        registry.register(Box::new(metrics.transformations.clone()))?;
        registry.register(Box::new(metrics.dek_sources.clone()))?;
        Ok(metrics)
    }

    pub(crate) fn kms_call(&self, provider: &str, method: &str, code: &str, took: Duration) {
        self.kms_calls.with_label_values(&[provider, method, code]).observe(took.as_secs_f64());
    }

    pub(crate) fn reloaded(&self, ok: bool) {
        let status = if ok { "success" } else { "failure" };
        self.reloads.with_label_values(&[status]).inc();
        self.last_reload.with_label_values(&[status]).set(jiff::Timestamp::now().as_second() as f64);
    }

    pub(crate) fn transformed(&self, resource: &str, kind: &str, ok: bool) {
        let status = if ok { "OK" } else { "Internal" };
        self.transformations.with_label_values(&[resource, kind, status]).inc();
    }

    pub(crate) fn open_deks<'p>(&self, providers: impl Iterator<Item = &'p str>) {
        self.dek_sources.reset();
        for provider in providers {
            self.dek_sources.with_label_values(&[provider]).inc();
        }
    }
}
