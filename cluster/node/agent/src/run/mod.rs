//! Assembles the parts of the agent and runs them.
//!
//! `directories` prepares its files, `network_only` is the agent beside a kubelet, and `stop_pods` stops the pods without an agent.

pub(crate) mod directories;
pub(crate) mod network_only;
pub(crate) mod stop_pods;

use std::sync::Arc;

use base::tasks::named;
use client::{Cache, Recorder};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use k8s_openapi::api::core::v1::{Node, Service};
use network::PodNetwork;
use runtime::Runtime;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::common::events::EventRecorder;
use crate::common::metrics::Metrics;
use crate::common::plugin_registry;
use crate::config::{AgentConfig, AgentError};
use crate::contact::ContactRecord;
use crate::contact::caches::{follow_pods, follow_services};
use crate::contact::offline::OfflineCopies;
use crate::devices::{CHECKPOINT_FILE, DeviceManager};
use crate::extension::{Handles, Started};
use crate::fencer::{Fencer, FencerConfig, LocalHost, WitnessService};
use crate::images::{self, ImageManager, PodImages};
use crate::logs::{LogLinks, RetainedLogs};
use crate::manager::PodManager;
use crate::manager::orphans::OrphanCleanup;
use crate::node::stall::{StallMonitor, StallState};
use crate::node::trial::{TrialConfig, TrialMonitor, TrialReport};
use crate::node::{Heartbeat, NameClaim, NodeObject, NodeReporter, NodeResources, ShutdownManager};
use crate::pod::workers::PodWorkers;
use crate::pod_settings::sources::Sources;
use crate::pod_worker::cleanup::PodCleanup;
use crate::pod_worker::{
    ContainerManager, ContainerStopper, EffectExecutor, Prober, ProxyWaiter, SandboxManager, WorkerStarter,
};
use crate::resources::admission::AdmissionHandler;
use crate::resources::allocation::{self, AllocationRequest, Amount};
use crate::resources::cgroups::CgroupManager;
use crate::resources::pressure::{EvictionManager, Pressures, disk_reserve};
use crate::server::cri::CriServer;
use crate::server::{
    self, Auth, CpuRates, LogSearch, Relay, Server, StatsProvider, StorageUsage, UsageSeries,
};
use crate::static_pods::{self, MirrorPods, StaticPods};
use crate::volumes::persistent::csi::Csi;
use crate::volumes::persistent::iscsi::Iscsi;
use crate::volumes::{CertificateRequests, KeptVolumes, Layout, VolumeManager};
use directories::{prepare_dirs, prepare_logs};

/// Runs the node's agent until `shutdown` is cancelled. Containers keep running.
///
/// Boxed, so that its code is generated once in this crate and not in each calling crate.
pub fn run(
    cfg: AgentConfig,
    client: kube::Client,
    runtime: Arc<Runtime>,
    network: Arc<dyn PodNetwork>,
    pod_images: Arc<PodImages>,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), AgentError>> {
    Box::pin(async move {
        let (allocation, requests) = mpsc::unbounded_channel();
        let mut agent = Agent::new(cfg, client, runtime, network, pod_images, allocation, shutdown)?;
        let space = agent
            .kept_volumes
            .node_annotations()
            .map_err(|source| AgentError::File { path: agent.layout.local_volumes(), source })?;
        agent.cfg.annotations.extend(space);
        agent.run(requests).await
    })
}

/// Handles from which the parts are built. Each part gets only those that it uses.
struct Agent {
    cfg: AgentConfig,
    client: kube::Client,
    runtime: Arc<Runtime>,
    network: Arc<dyn PodNetwork>,
    layout: Layout,
    kept_volumes: KeptVolumes,
    workers: PodWorkers,
    events: EventRecorder,
    metrics: Metrics,
    images: Arc<ImageManager>,
    sources: Sources,
    offline: OfflineCopies,
    services: Cache<Service>,
    csi: Arc<Csi>,
    iscsi: Arc<Iscsi>,
    devices: Arc<DeviceManager>,
    storage: Arc<StorageUsage>,
    record: Arc<ContactRecord>,
    log_links: LogLinks,
    retained_logs: RetainedLogs,
    usage_series: UsageSeries,
    resources: NodeResources,
    /// The Node object as last read or written; `None` until it is registered.
    node: watch::Sender<Option<Arc<Node>>>,
    pressures: watch::Sender<Pressures>,
    stall: StallState,
    trials: watch::Sender<TrialReport>,
    /// The machine is shutting down: no new pod may start.
    shutting_down: watch::Sender<bool>,
    allocation: mpsc::UnboundedSender<AllocationRequest>,
    /// Cancelled when the agent ends.
    shutdown: CancellationToken,
}

impl Agent {
    fn new(
        mut cfg: AgentConfig,
        client: kube::Client,
        runtime: Arc<Runtime>,
        network: Arc<dyn PodNetwork>,
        pod_images: Arc<PodImages>,
        allocation: mpsc::UnboundedSender<AllocationRequest>,
        shutdown: CancellationToken,
    ) -> Result<Agent, AgentError> {
        let layout = prepare_dirs(&mut cfg)?;
        let log_links = prepare_logs(&cfg, &runtime)?;
        let recorder = Recorder::new(client.clone(), "kubelet", &cfg.node_name);
        let events = EventRecorder::new(recorder.clone(), &cfg.node_name);
        cfg.warnings.iter().for_each(|(reason, message)| events.node(true, reason, message.clone()));
        let images = ImageManager::open(
            &cfg.images,
            &cfg.data_dir,
            runtime.clone(),
            pod_images.clone(),
            &client,
            events.clone(),
            &cfg.registry,
        )?;
        let node = watch::Sender::new(None);
        let csi = Arc::new(Csi::new(&layout, &client, &recorder, &cfg.node_name, node.subscribe()));
        let iscsi = Iscsi::open(&layout, &cfg.iscsi, &client, &cfg.node_name, csi.in_use.clone())
            .map_err(|source| AgentError::File { path: layout.pods(), source })?;
        let workers = PodWorkers::default();
        let record = Arc::<ContactRecord>::default();
        let offline = OfflineCopies::open(layout.offline(), cfg.start_pods_offline, record.clone())
            .map_err(|source| AgentError::File { path: layout.offline(), source })?;
        let agent = Agent {
            metrics: Metrics::register(&cfg.registry)?,
            kept_volumes: KeptVolumes::new(&layout, cfg.volume_retention, &cfg.registry)?
                .with_reserve(&cfg.data_dir, disk_reserve(&cfg.eviction, &cfg.images.gc)),
            sources: Sources::new(
                client.clone(),
                cfg.servers.clone(),
                offline.take_over(layout.object_copies()),
            ),
            offline,
            services: follow_services(&client, &cfg.data_dir),
            storage: Arc::new(StorageUsage::new(&runtime, &csi, &layout, &cfg.log_dir)),
            log_links,
            retained_logs: RetainedLogs::new(
                cfg.node_name.clone(),
                cfg.log_dir.clone(),
                cfg.log_retention,
                workers.clone(),
            ),
            usage_series: UsageSeries::default(),
            record,
            resources: NodeResources::new(&runtime.capacity(), cfg.max_pods, cfg.reserved(), &cfg.eviction),
            images: Arc::new(images),
            csi,
            iscsi: Arc::new(iscsi),
            devices: DeviceManager::open(&cfg.data_dir, &cfg.cdi_dirs, &client, node.subscribe())
                .map_err(|source| AgentError::File { path: cfg.data_dir.join(CHECKPOINT_FILE), source })?,
            pressures: watch::Sender::new(Pressures::default()),
            stall: StallState::default(),
            trials: watch::Sender::new(
                cfg.trials.as_ref().map(TrialConfig::first_report).unwrap_or_default(),
            ),
            shutting_down: watch::Sender::new(false),
            cfg,
            client,
            runtime,
            network,
            layout,
            workers: workers.clone(),
            events,
            node,
            allocation,
            shutdown,
        };
        pod_images.follow(workers, agent.runtime.root().to_owned());
        Ok(agent)
    }

    async fn run(self, requests: mpsc::UnboundedReceiver<AllocationRequest>) -> Result<(), AgentError> {
        let fencer = self.fencer();
        let work = async {
            self.run_parts(&fencer, requests).await?;
            // The pods of a machine that shuts down stay declared, so that they are replaced.
            let is_announced = *self.shutting_down.borrow();
            if fencer.has_pods() && !is_announced && !crate::node::is_system_stopping().await {
                fencer.withdraw_all().await;
            }
            Ok(())
        };
        tokio::select! {
            biased;
            _ = crate::common::blocking::run_on_own_runtime("fencing", fencer.clone().run()) => Err(AgentError::PartEnded("fencing")),
            result = work => result,
        }
    }

    async fn run_parts(
        &self,
        fencer: &Arc<Fencer>,
        requests: mpsc::UnboundedReceiver<AllocationRequest>,
    ) -> Result<(), AgentError> {
        let cfg = &self.cfg;
        let shutdown = &self.shutdown;
        let Started { routes, work: extensions } = self.start_extensions();
        let serving = server::start(
            self.server(routes),
            (cfg.listen, cfg.tunnels.clone()),
            cfg.tls.clone(),
            shutdown.clone(),
        )
        .await?;
        let (deleted_tx, is_deleted) = watch::channel(false);
        let (static_pods_tx, static_pods) = watch::channel(None);
        let static_pod_dir = cfg.static_pod_dir.clone();
        let node_name = cfg.node_name.clone();
        let capacity = Amount {
            cpu_milli: self.resources.allocatable("cpu"),
            memory_bytes: self.resources.allocatable("memory"),
        };
        let plugins = [self.devices.registrations(), vec![self.csi.registration()]].concat();
        let archive = cfg.log_archive.as_deref();
        let archived_until = &self.metrics.archived_until;
        let manager = self.pod_manager(static_pods, fencer.clone());
        let stall_monitor = self.stall_monitor(&manager);
        let mut parts = FuturesUnordered::from_iter([
            part("node status", self.node_reporter(deleted_tx).run()),
            part("stall monitor", stall_monitor.run()),
            part("trials", self.trial_monitor().run()),
            part("shutdown manager", self.shutdown_manager().run()),
            part("resize", allocation::run(self.workers.clone(), capacity, requests)),
            part("cgroups", self.cgroup_manager().run()),
            part("pressure", self.eviction_manager().run()),
            part("image GC", images::gc::run(&self.images, &cfg.images.gc, &self.kept_volumes)),
            part("kept volumes", self.kept_volumes.run()),
            part("extensions", extensions),
            part("static pods", static_pods::follow(static_pod_dir, node_name, static_pods_tx)),
            part("pod manager", manager.run()),
            part("plugin registry", plugin_registry::run(self.layout.registry(), plugins)),
            part("devices", self.devices.run(self.workers.clone(), &cfg.node_name)),
            part("retained logs", self.retained_logs.run(archive, &cfg.data_dir, archived_until)),
            part("usage series", self.usage_series.run(&self.runtime, &self.workers)),
            part("storage usage", self.storage.run(&self.workers)),
            part("CRI socket", self.cri_server().run()),
            part("server", serving),
        ]);
        tokio::select! {
            Some(name) = parts.next() => ended(shutdown, name),
            error = named("heartbeats", self.heartbeat(is_deleted).run()) => Err(error.into()),
            () = shutdown.cancelled() => Ok(()),
        }
    }

    fn stall_monitor(&self, manager: &PodManager) -> StallMonitor {
        StallMonitor {
            node_name: self.cfg.node_name.clone(),
            client: self.client.clone(),
            servers: self.cfg.servers.clone(),
            dirs: vec![self.cfg.data_dir.clone(), self.runtime.root().to_owned(), self.cfg.log_dir.clone()],
            runtime: self.runtime.clone(),
            workers: self.workers.clone(),
            pod_manager: manager.progress.clone(),
            state: self.stall.clone(),
        }
    }

    fn trial_monitor(&self) -> TrialMonitor {
        TrialMonitor {
            config: self.cfg.trials.clone(),
            data_dir: self.cfg.data_dir.clone(),
            epoch: format!("{} {}", self.cfg.release, self.runtime.version().boot_id),
            network: self.network.clone(),
            node: self.node.subscribe(),
            report: self.trials.clone(),
        }
    }

    fn pods_memory_bytes(&self) -> u64 {
        self.runtime.capacity().memory_bytes.saturating_sub(self.cfg.reserved_memory_bytes)
    }

    fn cgroup_manager(&self) -> CgroupManager {
        CgroupManager {
            runtime: self.runtime.clone(),
            workers: self.workers.clone(),
            cpu_milli: self.resources.allocatable("cpu"),
            memory_bytes: self.pods_memory_bytes(),
        }
    }

    fn cri_server(&self) -> CriServer {
        let runtime = self.runtime.clone();
        let network = self.network.clone();
        let workers = self.workers.clone();
        CriServer {
            runtime,
            network,
            workers,
            storage: self.storage.clone(),
            data_dir: self.cfg.data_dir.clone(),
            shared_dir: self.cfg.cri_socket_dir.clone(),
        }
    }

    /// Starts all extensions, and combines them into one.
    fn start_extensions(&self) -> Started {
        let handles = Handles {
            node_name: self.cfg.node_name.clone(),
            client: self.client.clone(),
            servers: self.cfg.servers.clone(),
            volumes: self.kept_volumes.clone(),
            workers: self.workers.clone(),
            runtime: self.runtime.clone(),
            events: self.events.clone(),
            neighbours: self.cfg.neighbours.clone(),
        };
        let none = Started { routes: axum::Router::new(), work: Box::pin(std::future::pending()) };
        let started = self.cfg.extensions.iter().map(|extension| (extension.start)(handles.clone()));
        started.fold(none, |all, one| Started {
            routes: all.routes.merge(one.routes),
            work: Box::pin(async move { _ = futures::future::select(all.work, one.work).await }),
        })
    }

    fn server(&self, added_routes: axum::Router) -> Server {
        Server {
            workers: self.workers.clone(),
            runtime: self.runtime.clone(),
            stats: StatsProvider {
                runtime: self.runtime.clone(),
                workers: self.workers.clone(),
                storage: self.storage.clone(),
                cpu_rates: CpuRates::default(),
                series: self.usage_series.clone(),
                node_name: self.cfg.node_name.clone(),
                version: self.runtime.version(),
                data_dir: self.cfg.data_dir.clone(),
            },
            metrics: self.metrics.clone(),
            registry: self.cfg.registry.clone(),
            node_ips: self.cfg.node_ips(),
            kept_volumes: self.kept_volumes.clone(),
            added_routes,
            log_dir: self.cfg.log_dir.clone(),
            log_search: LogSearch::new(self.retained_logs.clone()),
            relay: Relay {
                record: self.record.clone(),
                servers: self.cfg.servers.clone(),
                neighbours: self.cfg.neighbours.clone(),
            },
            witness: Arc::new(WitnessService::new(
                (self.cfg.node_ip, self.cfg.listen.port()).into(),
                base::clock::raw_time,
            )),
            configz: server::kubelet_config(&self.cfg, &self.network.dns()),
            auth: Auth::new(self.client.clone(), &self.cfg.node_name, &self.cfg.extensions),
            limits: Arc::default(),
        }
    }

    fn node_reporter(&self, is_deleted: watch::Sender<bool>) -> NodeReporter {
        let object = NodeObject {
            name: self.cfg.node_name.clone(),
            ips: self.cfg.node_ips(),
            external_ips: self.cfg.external_ips.clone(),
            port: self.cfg.listen.port(),
            labels: self.cfg.labels.clone(),
            annotations: self.cfg.annotations.clone(),
            taints: self.cfg.taints.clone(),
            cloud: self.cfg.cloud.clone(),
            resources: self.resources.clone(),
            version: self.runtime.version(),
            release: self.cfg.release.clone(),
            handlers: self.cfg.runtime_handlers.clone(),
            runtime: self.runtime.clone(),
            network: self.network.clone(),
            pressures: self.pressures.subscribe(),
            shutting_down: self.shutting_down.subscribe(),
            stall: self.stall.node.subscribe(),
            trials: self.trials.subscribe(),
            volumes_in_use: self.csi.in_use.clone(),
            devices: self.devices.resources(),
        };
        NodeReporter {
            client: self.client.clone(),
            object,
            tunnels: self.cfg.tunnels.clone(),
            node: self.node.clone(),
            is_deleted,
            events: self.events.clone(),
            record: self.record.clone(),
            status_refresh: self.cfg.timings.status_refresh,
            neighbours: self.cfg.neighbours.clone(),
            monitor_grace: self.cfg.timings.monitor_grace,
        }
    }

    fn heartbeat(&self, is_deleted: watch::Receiver<bool>) -> Heartbeat {
        let node_name = self.cfg.node_name.clone();
        Heartbeat {
            claim: NameClaim { client: self.client.clone(), node_name, address: self.cfg.node_ip },
            servers: self.cfg.servers.clone(),
            node: self.node.subscribe(),
            is_deleted,
            interval: self.cfg.timings.heartbeat,
            record: self.record.clone(),
        }
    }

    fn fencer(&self) -> Arc<Fencer> {
        Fencer::new(FencerConfig {
            node_name: self.cfg.node_name.clone(),
            client: self.client.clone(),
            host: Arc::new(LocalHost { runtime: self.runtime.clone(), layout: self.layout.clone() }),
            workers: self.workers.clone(),
            neighbours: self.cfg.neighbours.clone(),
            record: self.record.clone(),
            events: self.events.clone(),
            interval: self.cfg.timings.heartbeat,
            stopped_pods: self.metrics.fenced_pods.clone(),
            unfenced_pods: self.metrics.unfenced_pods.clone(),
        })
    }

    fn shutdown_manager(&self) -> ShutdownManager {
        ShutdownManager {
            grace: self.cfg.shutdown_grace,
            systemd: self.cfg.systemd.clone(),
            workers: self.workers.clone(),
            events: self.events.clone(),
            shutting_down: self.shutting_down.clone(),
        }
    }

    fn eviction_manager(&self) -> EvictionManager {
        EvictionManager {
            settings: self.cfg.eviction.clone(),
            pods_memory_bytes: self.pods_memory_bytes(),
            kept_volumes: self.kept_volumes.clone(),
            runtime: self.runtime.clone(),
            workers: self.workers.clone(),
            images: self.images.clone(),
            disk_usage: self.storage.disks.clone(),
            log_links: self.log_links.clone(),
            data_dir: self.cfg.data_dir.clone(),
            retained_logs: self.retained_logs.clone(),
            events: self.events.clone(),
            metrics: self.metrics.clone(),
            pressures: self.pressures.clone(),
        }
    }

    fn pod_manager(&self, static_pods: watch::Receiver<StaticPods>, fencer: Arc<Fencer>) -> PodManager {
        let cache = follow_pods(&self.client, &self.cfg.node_name, &self.cfg.data_dir);
        let cleanup = Arc::new(PodCleanup {
            devices: self.devices.clone(),
            runtime: self.runtime.clone(),
            network: self.network.clone(),
            csi: self.csi.clone(),
            iscsi: self.iscsi.clone(),
            layout: self.layout.clone(),
            trash: self.runtime.open_trash(self.layout.trash()),
            metrics: self.metrics.clone(),
            log_links: self.log_links.clone(),
            retained_logs: self.retained_logs.clone(),
        });
        PodManager {
            runtime: self.runtime.clone(),
            layout: self.layout.clone(),
            cache: cache.clone(),
            static_pods,
            mirrors: MirrorPods {
                client: self.client.clone(),
                node_name: self.cfg.node_name.clone(),
                node: self.node.subscribe(),
                cache,
            },
            workers: self.workers.clone(),
            starter: Arc::new(self.worker_starter(cleanup.clone())),
            admission: self.admission_handler(),
            progress: Default::default(),
            orphans: OrphanCleanup {
                pods: cleanup,
                sources: self.sources.clone(),
                log_dir: self.cfg.log_dir.clone(),
            },
            fencer,
            restored: Default::default(),
            probes: self.metrics.probes.clone(),
        }
    }

    fn admission_handler(&self) -> AdmissionHandler {
        AdmissionHandler {
            client: self.client.clone(),
            node_name: self.cfg.node_name.clone(),
            node: self.node.subscribe(),
            allocatable: self.resources.allocatable.clone(),
            pressures: self.pressures.subscribe(),
            shutting_down: self.shutting_down.subscribe(),
            security: self.cfg.security.clone(),
            workers: self.workers.clone(),
            events: self.events.clone(),
            metrics: self.metrics.clone(),
            cache: Default::default(),
        }
    }

    fn worker_starter(&self, cleanup: Arc<PodCleanup>) -> WorkerStarter {
        let node = self.node.subscribe();
        WorkerStarter {
            client: self.client.clone(),
            sources: self.sources.clone(),
            volumes: VolumeManager {
                layout: self.layout.clone(),
                client: self.client.clone(),
                offline: self.offline.clone(),
                signing_key: crate::volumes::SigningKey::follow(&self.client),
                certificate_requests: CertificateRequests::new(&self.client, &self.cfg.node_name, node),
                events: self.events.clone(),
                node_name: self.cfg.node_name.clone(),
                csi: self.csi.clone(),
                iscsi: self.iscsi.clone(),
                search_path: self.cfg.iscsi.search_path.clone(),
            },
            devices: self.devices.clone(),
            failed_containers: self.stall.containers.clone(),
            executor: self.effect_executor(cleanup),
            max_restart_delay_s: self.cfg.timings.max_restart_delay_s,
            id_prefix: self.cfg.container_id_prefix.unwrap_or_default(),
            prober: Prober {
                runtime: self.runtime.clone(),
                events: self.events.clone(),
                counters: self.metrics.probes.clone(),
                node_ip: self.cfg.node_ip,
            },
            events: self.events.clone(),
            allocation: self.allocation.clone(),
            requests_changed: self.workers.requests_changed.clone(),
            node: self.resources.node_values(&self.cfg.node_ips()),
            terminated_containers: self.metrics.terminated_containers.clone(),
            pod_start: self.metrics.pod_start.clone(),
            shutdown: self.shutdown.clone(),
        }
    }

    fn effect_executor(&self, cleanup: Arc<PodCleanup>) -> EffectExecutor {
        let runtime = &self.runtime;
        let layout = &self.layout;
        let events = &self.events;
        EffectExecutor {
            runtime: runtime.clone(),
            sandboxes: SandboxManager {
                devices: self.devices.clone(),
                client: self.client.clone(),
                runtime: runtime.clone(),
                network: self.network.clone(),
                layout: layout.clone(),
                events: events.clone(),
                metrics: self.metrics.clone(),
                node_ips: self.cfg.node_ips(),
                pod_max_pids: self.cfg.pod_max_pids,
                log_dir: self.cfg.log_dir.clone(),
                resolv_conf: self.cfg.resolv_conf.clone(),
                handlers: self.cfg.runtime_handlers.clone(),
                uses_cni: self.cfg.uses_cni,
            },
            images: self.images.clone(),
            offline: self.offline.clone(),
            containers: ContainerManager {
                devices: self.devices.clone(),
                runtime: runtime.clone(),
                layout: layout.clone(),
                services: self.services.clone(),
                stopper: ContainerStopper {
                    runtime: runtime.clone(),
                    events: events.clone(),
                    metrics: self.metrics.clone(),
                },
                events: events.clone(),
                metrics: self.metrics.clone(),
                node: self.resources.node_values(&self.cfg.node_ips()),
                machine_memory: runtime.capacity().memory_bytes,
                log_dir: self.cfg.log_dir.clone(),
                log_limits: self.cfg.log_limits,
                log_links: self.log_links.clone(),
                security: self.cfg.security.clone(),
            },
            proxies: ProxyWaiter {
                client: self.client.clone(),
                runtime: runtime.clone(),
                services: self.services.clone(),
                durations: self.metrics.proxy_waits.clone(),
            },
            cleanup,
            layout: layout.clone(),
            events: events.clone(),
            node: self.resources.node_values(&self.cfg.node_ips()),
            log_dir: self.cfg.log_dir.clone(),
        }
    }
}

/// Registers a part that runs as long as the agent. Returns its name if it ends.
fn part<'a>(name: &'static str, work: impl Future<Output = ()> + Send + 'a) -> BoxFuture<'a, &'static str> {
    Box::pin(named(name, work).map(move |()| name))
}

/// Result when a component of the agent returns: an error unless the agent is shutting down.
fn ended(shutdown: &CancellationToken, part: &'static str) -> Result<(), AgentError> {
    if shutdown.is_cancelled() { Ok(()) } else { Err(AgentError::PartEnded(part)) }
}
