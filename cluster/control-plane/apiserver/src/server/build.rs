//! Builds the parts of a server from its configuration, each with the handles that it uses.

use std::sync::Arc;

use jiff::Timestamp;
use registry::admission::{Admission, Handles, PolicyMetrics, WebhookMetrics};
use registry::alloc::Ranges;
use registry::encryption::{Vault, VaultConfig};
use registry::keys::KeyManager;
use registry::pipeline::Writer;
use registry::request::offload;
use registry::request::stages::Stages;
use registry::served::ServedCell;
use registry::storage::Store;
use registry::webhook::Webhooks;
use tokio_util::sync::CancellationToken;

use super::handle::RequestStages;
use super::start_error::StartError;
use super::tasks::{Tasks, create_bootstrap_objects};
use super::{key_rotation, tls_files};
use crate::aggregate::{Aggregation, Aggregator};
use crate::audit::{Audit, AuditConfig};
use crate::authn::{Authn, Settings};
use crate::authz::Authorizers;
use crate::config::Config;
use crate::connect::Exchanges;
use crate::fairness::Fairness;
use crate::health::{Health, Startup, Step};
use crate::metrics::Metrics;
use crate::nodes::Agents;
use crate::nodes::resource_metrics::Collector;
use crate::peers::heartbeats::HeartbeatRelay;
use crate::peers::server_heartbeats::ServerHeartbeats;
use crate::proxy_wait::ProxyWaits;
use crate::reply::StallMonitor;
use crate::request::OpenRequests;
use crate::routes::subresources::TokenIssuer;
use crate::routes::views::{LogSources, Views};
use crate::routes::{NonResourceRoutes, ResourceRoutes, Routes};
use crate::verbs::{EncodingCache, Patches, Watches};

/// Returns the stages of requests, and the background tasks that they need.
pub(super) fn server(
    cfg: &Arc<Config>,
    store: store::Store,
    startup: &Startup,
    stop: &CancellationToken,
) -> Result<(RequestStages, Tasks), StartError> {
    let mut builder = Builder { cfg, startup, stop, started: Timestamp::now(), tasks: Tasks::default() };
    let audit = cfg.audit.as_ref().map(|audit| Audit::open(audit, &cfg.registry)).transpose()?;
    let durations = Stages::new(&cfg.registry)?;
    let store = builder.store(store, &durations)?;
    let agents = builder.agents(store.clone())?;
    let authorizers = builder.authorizers(&store)?;
    let writer = builder.writer(&store, &agents, &authorizers, &durations)?;
    let authn = builder.authn(&writer)?;
    let fairness = builder.fairness(&writer)?;
    let routes = builder.routes(&writer, &agents, &authn, &authorizers, &fairness)?;
    let views = builder.views(&writer, &agents, &authorizers);

    let mut tasks = builder.tasks;
    tasks.add_for("TLS files", cfg, |cfg| async move { tls_files::reload(&cfg).await });
    if !cfg.is_standalone {
        tasks.add(
            "key rotation",
            key_rotation::follow(cfg.name.clone(), cfg.pki.clone(), writer, authn.clone(), startup.clone()),
        );
    }
    let stages = RequestStages {
        console: cfg.console.clone(),
        request_timeout: cfg.request_timeout,
        authn,
        fairness,
        authorizers,
        open_requests: OpenRequests::default(),
        routes,
        views,
        audit: audit.map(Arc::new),
        durations,
        heavy: offload::heavy_poll_permits(),
        isolation: cfg.extensions.isolation.clone(),
    };
    Ok((stages, tasks))
}

/// Each method creates one part, and adds its background tasks.
struct Builder<'a> {
    cfg: &'a Arc<Config>,
    startup: &'a Startup,
    stop: &'a CancellationToken,
    started: Timestamp,
    tasks: Tasks,
}

impl Builder<'_> {
    fn store(&mut self, store: store::Store, stages: &Stages) -> Result<Arc<Store>, StartError> {
        let cfg = self.cfg;
        let vault = Vault::load(&VaultConfig {
            key_dir: &cfg.data_dir.join("pki"),
            seed: cfg.pki.encryption_seed(),
            configuration: cfg.encryption_config.as_deref(),
            registry: &cfg.registry,
        })?;
        let store = Arc::new(Store::new(store, vault, stages.clone()));
        self.tasks.add_for("Lease renewals", &store, |store| async move { store.follow_renewals().await });
        Ok(store)
    }

    fn agents(&mut self, store: Arc<Store>) -> Result<Arc<Agents>, StartError> {
        let agents = Arc::new(Agents::new(&self.cfg.pki, self.cfg.verifies_kubelets)?);
        self.tasks.add_for("addresses of nodes", &agents, |agents| async move {
            agents.follow_nodes(&store).await
        });
        Ok(agents)
    }

    fn authorizers(&mut self, store: &Arc<Store>) -> Result<Arc<Authorizers>, StartError> {
        let file = self.cfg.authorization_config.as_deref();
        let of_nodes = self.cfg.extensions.node_resources.clone();
        let chain = Arc::new(Authorizers::new(store.clone(), file, of_nodes, &self.cfg.registry)?);
        let on_load = self.startup.finisher(Step::Roles);
        self.tasks.add_for("RBAC index", &chain, |chain| async move { chain.follow_roles(on_load).await });
        let on_load = self.startup.finisher(Step::Pods);
        self.tasks.add_for("pods of nodes", &chain, |chain| async move { chain.follow_pods(on_load).await });
        let on_load = self.startup.finisher(Step::Volumes);
        self.tasks.add_for(
            "volumes of nodes",
            &chain,
            |chain| async move { chain.follow_volumes(on_load).await },
        );
        self.tasks.add_for("authorization file", &chain, |chain| async move { chain.reload().await });
        Ok(chain)
    }

    fn writer(
        &mut self,
        store: &Arc<Store>,
        agents: &Arc<Agents>,
        authorizers: &Arc<Authorizers>,
        stages: &Stages,
    ) -> Result<Arc<Writer>, StartError> {
        let cfg = self.cfg;
        let served = Arc::new(ServedCell::new(cfg.runtime_config.clone()));
        let skipped = cfg.extensions.isolation.as_ref().map(|isolation| isolation.skipped_webhooks.clone());
        let webhooks = Arc::new(Webhooks::new(store.clone(), agents.clone(), skipped));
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
        let recorder = cfg.extensions.recorder.clone();
        let writer = Arc::new(Writer::new(store.clone(), served, admission, webhooks, recorder, ranges));
        let on_load = self.startup.finisher(Step::Admission);
        self.tasks.add_for("admission configuration", &writer, |writer| async move {
            writer.admission.follow(on_load).await
        });
        let on_load = self.startup.finisher(Step::Definitions);
        self.tasks.add_for("definitions", &writer, |writer| async move {
            writer.served.follow(&writer.store, on_load).await
        });
        if let Some(recorder) = cfg.extensions.recorder.clone() {
            self.tasks.add("history", recorder.run(store.clone()));
        }
        Ok(writer)
    }

    fn authn(&mut self, writer: &Arc<Writer>) -> Result<Arc<Authn>, StartError> {
        let cfg = self.cfg;
        let settings = authentication_settings(cfg);
        let authn = Arc::new(Authn::new(writer.clone(), cfg.pki.clone(), settings, &cfg.registry)?);
        self.tasks.add_for("authentication file", &authn, |authn| async move { authn.reload().await });
        Ok(authn)
    }

    fn fairness(&mut self, writer: &Writer) -> Result<Arc<Fairness>, StartError> {
        let cfg = self.cfg;
        let fairness =
            Fairness::new(writer.store.clone(), writer.served.clone(), cfg.concurrency, &cfg.registry)?;
        let on_load = self.startup.finisher(Step::FlowSchemas);
        self.tasks.add_for(
            "flow schemas",
            &fairness,
            |fairness| async move { fairness.follow(on_load).await },
        );
        self.tasks.add_for(
            "seats",
            &fairness,
            |fairness| async move { fairness.adjust_periodically().await },
        );
        Ok(fairness)
    }

    fn routes(
        &mut self,
        writer: &Arc<Writer>,
        agents: &Arc<Agents>,
        authn: &Arc<Authn>,
        authorizers: &Arc<Authorizers>,
        fairness: &Arc<Fairness>,
    ) -> Result<Routes, StartError> {
        let cfg = self.cfg;
        let metrics = Arc::new(Metrics::new(&cfg.registry, self.started, &cfg.release, &cfg.advertise)?);
        let served = writer.served.clone();
        self.tasks.add_for("metrics of deleted resources", &metrics, |metrics| async move {
            metrics.forget_deleted_resources(&served).await
        });
        let aggregation = self.aggregation(writer, agents, &metrics)?;
        let proxy_waits = Arc::new(ProxyWaits::new(writer.store.clone(), agents.clone()));
        self.tasks.add_for("proxy waits", &proxy_waits, |waits| async move { waits.run().await });
        let keys = self.keys(writer);
        self.tasks.add(
            "bootstrap objects",
            create_bootstrap_objects(cfg.clone(), writer.clone(), keys.clone(), self.startup.clone()),
        );
        let encodings = EncodingCache::default();
        let resource = ResourceRoutes {
            watches: self.watches(&encodings, fairness, &proxy_waits, &metrics)?,
            encodings,
            patches: self.patches(writer.store.clone(), authorizers),
            exchanges: Exchanges {
                agents: agents.clone(),
                metrics: metrics.clone(),
                stop: self.stop.clone(),
            },
            token_issuer: TokenIssuer::new(cfg),
            authn: authn.clone(),
            authorizers: authorizers.clone(),
            extensions: cfg.extensions.clone(),
            has_console: !cfg.console.is_empty(),
        };
        let non_resource = NonResourceRoutes {
            cfg: cfg.clone(),
            started: self.started,
            writer: writer.clone(),
            agents: agents.clone(),
            aggregation: aggregation.clone(),
            heartbeats: Arc::new(ServerHeartbeats::new(writer.store.clone())),
            health: self.health(writer, &metrics),
            metrics: metrics.clone(),
            fairness: fairness.clone(),
            keys,
            proxy_waits,
            stop: self.stop.clone(),
        };
        let resource_metrics = Collector::new(agents.clone());
        Ok(Routes { aggregation, resource_metrics, resource, non_resource, writer: writer.clone(), metrics })
    }

    fn aggregation(
        &mut self,
        writer: &Arc<Writer>,
        agents: &Arc<Agents>,
        metrics: &Arc<Metrics>,
    ) -> Result<Arc<Aggregation>, StartError> {
        let identity = self.cfg.pki.front_proxy_identity()?;
        let stop = self.stop.clone();
        let aggregator =
            Aggregator::new(self.cfg, identity, writer.clone(), agents.clone(), metrics.clone(), stop)?;
        let aggregation = Aggregation::new(aggregator);
        for (name, task) in aggregation.tasks(self.startup) {
            self.tasks.add(name, task);
        }
        Ok(Arc::new(aggregation))
    }

    fn keys(&mut self, writer: &Writer) -> Arc<KeyManager> {
        let cfg = self.cfg;
        let keys = Arc::new(KeyManager::new(
            writer.store.clone(),
            writer.served.clone(),
            cfg.pki.clone(),
            &cfg.name,
            &cfg.advertise,
        ));
        self.tasks.add_for("encryption keys", &keys, |keys| async move { keys.follow().await });
        keys
    }

    fn watches(
        &mut self,
        encodings: &EncodingCache,
        fairness: &Arc<Fairness>,
        proxy_waits: &Arc<ProxyWaits>,
        metrics: &Arc<Metrics>,
    ) -> Result<Watches, StartError> {
        let stall_monitor = StallMonitor::new(&self.cfg.registry)?;
        self.tasks.add_for("stalled responses", &stall_monitor, |monitor| async move { monitor.run().await });
        Ok(Watches {
            encodings: encodings.clone(),
            fairness: fairness.clone(),
            proxy_waits: proxy_waits.clone(),
            network_feeds: Arc::default(),
            stall_monitor,
            metrics: metrics.clone(),
            stop: self.stop.clone(),
        })
    }

    fn patches(&mut self, store: Arc<Store>, authorizers: &Arc<Authorizers>) -> Patches {
        let heartbeats = Arc::new(HeartbeatRelay::default());
        self.tasks.add_for("heartbeat relay", &heartbeats, |relay| async move { relay.run(&store).await });
        Patches {
            authorizers: authorizers.clone(),
            unchanged_applies: Default::default(),
            heartbeats,
            evictions: self.cfg.extensions.evictions.clone(),
            stop: self.stop.clone(),
        }
    }

    fn health(&self, writer: &Arc<Writer>, metrics: &Arc<Metrics>) -> Health {
        Health {
            writer: writer.clone(),
            startup: self.startup.clone(),
            waits_for_start: self.cfg.is_standalone,
            log: Default::default(),
            stop: self.stop.clone(),
            metrics: metrics.clone(),
        }
    }

    fn views(&self, writer: &Arc<Writer>, agents: &Arc<Agents>, authorizers: &Arc<Authorizers>) -> Views {
        let cfg = self.cfg;
        let logs = LogSources {
            store: writer.store.clone(),
            agents: agents.clone(),
            archive: cfg.log_archive.clone(),
        };
        Views {
            logs,
            reports: crate::routes::views::Reports::new(cfg.clone()),
            extensions: cfg.extensions.clone(),
            writer: writer.clone(),
            authorizers: authorizers.clone(),
            agents: agents.clone(),
            stop: self.stop.clone(),
        }
    }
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
        renews_expired_node_certificates: cfg.renews_expired_node_certificates,
        accepts_certificate_tokens: !cfg.console.is_empty(),
    }
}
