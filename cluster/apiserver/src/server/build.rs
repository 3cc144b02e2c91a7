//! Builds the parts of a server from its configuration, each with the handles that it uses.

use std::sync::Arc;

use jiff::Timestamp;
use registry::admission::{Admission, Handles, PolicyMetrics, WebhookMetrics};
use registry::alloc::Ranges;
use registry::encryption::{Vault, VaultConfig};
use registry::history::History;
use registry::keys::KeyManager;
use registry::offload;
use registry::pipeline::Writer;
use registry::served::ServedCell;
use registry::stages::Stages;
use registry::storage::Store;
use registry::webhook::Webhooks;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{Server, tls_files};
use crate::aggregate::Aggregation;
use crate::audit::{Audit, AuditConfig};
use crate::authn::{Authn, Settings};
use crate::authz::Authorizers;
use crate::config::Config;
use crate::fairness::Fairness;
use crate::metrics::Metrics;
use crate::nodes::Agents;
use crate::resource_metrics::Collector;
use crate::services::Services;
use crate::stall_monitor::StallMonitor;
use crate::start_error::StartError;

pub(super) fn server(cfg: Config, store: store::Store) -> Result<Server, StartError> {
    let audit = cfg.audit.as_ref().map(|audit| Audit::open(audit, &cfg.registry)).transpose()?;
    let stages = Stages::new(&cfg.registry)?;
    let services = Arc::new(services(cfg, store, &stages)?);
    let aggregation = Aggregation::new(services.clone())?;
    Ok(Server {
        services,
        aggregation,
        audit: audit.map(Arc::new),
        stages,
        heavy: offload::heavy_poll_permits(),
    })
}

fn services(cfg: Config, store: store::Store, stages: &Stages) -> Result<Services, StartError> {
    let started = Timestamp::now();
    let vault = Vault::load(&VaultConfig {
        key_dir: &cfg.data_dir.join("pki"),
        seed: cfg.pki.encryption_seed(),
        configuration: cfg.encryption_config.as_deref(),
        registry: &cfg.registry,
    })?;
    let store = Arc::new(Store::new(store, vault, stages.clone()));
    let served = Arc::new(ServedCell::new(cfg.runtime_config.clone()));
    let agents = Arc::new(Agents::new(&cfg.pki, cfg.verifies_kubelets)?);
    let webhooks = Arc::new(Webhooks::new(store.clone(), agents.clone()));
    let authorizers =
        Arc::new(Authorizers::new(store.clone(), cfg.authorization_config.as_deref(), &cfg.registry)?);
    let handles = Handles {
        enabled: cfg.admission.enabled.clone(),
        store: store.clone(),
        served: served.clone(),
        authorizer: authorizers.clone(),
        webhooks: webhooks.clone(),
        mutating_credentials: cfg.admission.mutating_credentials.clone(),
        validating_credentials: cfg.admission.validating_credentials.clone(),
        webhook_metrics: WebhookMetrics::new(&cfg.registry)?,
        policy_metrics: PolicyMetrics::new(&cfg.registry)?,
        stages: stages.clone(),
        service_cidrs: cfg.service_cidrs.clone(),
        pod_cidrs: cfg.pod_cidrs.clone(),
        load_balancer_pool: cfg.load_balancer_pool.clone(),
    };
    let admission = Admission::new(handles, &cfg.admission)?;
    let ranges = Ranges::new(cfg.service_cidrs.clone(), cfg.node_ports.clone());
    let history = History::new(cfg.history, &cfg.registry)?;
    let writer = Writer::new(store.clone(), served.clone(), admission, webhooks.clone(), history, ranges);
    let writer = Arc::new(writer);
    let authn = Authn::new(writer.clone(), cfg.pki.clone(), authentication_settings(&cfg), &cfg.registry)?;
    let fairness = Fairness::new(store.clone(), served.clone(), cfg.concurrency, &cfg.registry)?;
    let keys = KeyManager::new(store.clone(), served.clone(), cfg.pki.clone(), &cfg.name, &cfg.advertise);
    Ok(Services {
        proxy_waits: crate::proxy_wait::ProxyWaits::new(store.clone(), agents.clone()),
        started,
        store,
        served,
        writer,
        webhooks,
        keys: Arc::new(keys),
        authn: Arc::new(authn),
        authorizers,
        fairness,
        resource_metrics: Collector::new(agents.clone()),
        agents,
        open_requests: Default::default(),
        encodings: Default::default(),
        unchanged_applies: Default::default(),
        heartbeats: Default::default(),
        network_feeds: Arc::default(),
        metrics: Metrics::new(&cfg.registry, started, &cfg.release, &cfg.advertise)?,
        stall_monitor: StallMonitor::new(&cfg.registry)?,
        stop: CancellationToken::new(),
        bootstrapped: watch::Sender::new(false),
        cfg,
    })
}

/// Reads and validates the files that a configuration names, as a start does. Must be called within a tokio runtime.
///
/// # Errors
/// A server would not start with one of them.
pub fn check_files(cfg: &Config) -> Result<(), StartError> {
    let registry = prometheus::Registry::new();
    if let Some(audit) = &cfg.audit {
        // Opening the log would create it.
        Audit::open(&AuditConfig { log: None, ..audit.clone() }, &registry)?;
    }
    cfg.encryption_config.iter().try_for_each(|path| Vault::check_configuration(path, &registry))?;
    Authorizers::check_file(cfg.authorization_config.as_deref(), &registry)?;
    tls_files::load(cfg)?;
    Ok(authentication_settings(cfg).check()?)
}

fn authentication_settings(cfg: &Config) -> Settings {
    Settings {
        path: cfg.authentication_config.clone(),
        text: cfg.authentication_text.clone(),
        algorithms: cfg.token_algorithms.clone(),
        anonymous: cfg.anonymous_auth,
        webhook: cfg.token_webhook.clone(),
        token_file: cfg.token_auth_file.clone(),
        issuers: cfg.issuers(),
        accepts_certificate_tokens: !cfg.console.is_empty(),
    }
}
