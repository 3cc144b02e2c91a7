//! Creation of pod sandboxes: namespaces, network, and the files that all containers mount.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use network::{HostPort, NetworkError, PodNetwork, PodRef, Protocol};
use runtime::{Handler, Runtime, Sandbox};

use crate::common::blocking;
use crate::common::events::EventRecorder;
use crate::common::metrics::Metrics;
use crate::containers::container_spec;
use crate::devices::DeviceManager;
use crate::logs;
use crate::pod::input::SandboxFailure;
use crate::pod::spec;
use crate::pod_settings::network_files::{self, Names};
use crate::pod_settings::runtime_class;
use crate::volumes::Layout;

/// File in a pod's directory with the creation time and the addresses of a sandbox that has its own network stack.
const ADDRESSES: &str = "addresses.json";
/// Annotations with which a pod requests networks from Multus.
const NETWORK_ANNOTATIONS: [&str; 2] = ["k8s.v1.cni.cncf.io/networks", "v1.multus-cni.io/default-network"];

/// Creates the sandboxes of a node's pods.
pub struct SandboxManager {
    pub client: kube::Client,
    pub runtime: Arc<Runtime>,
    pub network: Arc<dyn PodNetwork>,
    pub devices: Arc<DeviceManager>,
    pub layout: Layout,
    pub events: EventRecorder,
    pub metrics: Metrics,
    pub node_ips: Vec<IpAddr>,
    /// Maximum number of processes and threads per pod. A resize leaves it unchanged.
    pub pod_max_pids: Option<u64>,
    /// Directory of all container logs.
    pub log_dir: PathBuf,
    /// The node's `resolv.conf`.
    pub resolv_conf: crate::config::ResolvConf,
    /// External OCI runtimes of the node.
    pub handlers: Vec<Handler>,
    /// Set by `--pod-network=cni`.
    pub uses_cni: bool,
}

impl SandboxManager {
    /// Creates the sandbox of `pod` and returns the pod's addresses. A sandbox of an earlier attempt is removed.
    pub async fn create(&self, pod: &Arc<Pod>, attempt: u32) -> Result<Vec<IpAddr>, SandboxFailure> {
        let uid = spec::uid(pod);
        let existing = self.runtime.sandbox(uid);
        let current = existing.as_ref().filter(|sandbox| sandbox.ready && sandbox.attempt == attempt);
        let handler = match current {
            // Its shim has the handler, even if the agent no longer has.
            Some(sandbox) => sandbox.handler.clone(),
            None => self.prepare(pod, existing.as_ref()).await?,
        };
        let machine = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let hostname = current.map_or(&machine, |sandbox| &sandbox.hostname);
        let names = network_files::names(pod, hostname, &self.network.dns().domain)?;
        let log_dir = logs::files::without_link(container_spec::log_dir(&self.log_dir, pod));
        let mut spec = container_spec::sandbox(pod, names.hostname.clone(), attempt, log_dir, handler);
        spec.cgroup.resources.pids = self.pod_max_pids;
        let in_host = spec.host_network;
        let created = self.metrics.operation("run_podsandbox", self.runtime.create_sandbox(spec)).await;
        let created = created.map_err(|e| format!("rpc error: {e}"))?;
        if current.is_none()
            && crate::pod_settings::selinux::has_options(pod)
            && !self.runtime.has_selinux_labels(uid)
        {
            let message = "seLinuxOptions has no effect: the node or runtime handler sets no SELinux labels";
            self.events.pod(pod, None, true, "SELinuxOptionsIgnored", message.to_owned());
        }
        if current.is_none() {
            // These are no warnings, which would make each healthy pod of such a node look broken.
            for (reason, message) in crate::pod_settings::rootless::pod_events(pod) {
                self.events.pod(pod, None, false, reason, message);
            }
        }
        if current.is_none() && !in_host && !self.uses_cni {
            self.warn_of_requested_networks(pod);
        }
        let ips = if in_host {
            self.node_ips.clone()
        } else if created.handler.as_ref().is_some_and(Handler::has_own_network_stack) {
            self.attach_once(pod, &created).await?
        } else {
            self.attach(pod, &created).await?
        };
        self.runtime.start_handler(uid).await.map_err(|e| format!("rpc error: {e}"))?;
        self.write_files(pod, &ips, names).await?;
        Ok(ips)
    }

    fn warn_of_requested_networks(&self, pod: &Pod) {
        for key in NETWORK_ANNOTATIONS {
            if pod.annotations().get(key).is_some_and(|networks| !networks.is_empty()) {
                let message = format!(
                    "The annotation {key} has no effect: the built-in pod network runs no CNI plugins. Multus needs \
                     `podNetwork: cni` in agent.yaml"
                );
                self.events.pod(pod, None, true, "NetworksIgnored", message);
            }
        }
    }

    /// Prepares a new sandbox: removes the `previous` one, and returns the runtime handler. Fails if this node lacks
    /// the devices or the runtime that `pod` requires.
    async fn prepare(
        &self,
        pod: &Arc<Pod>,
        previous: Option<&Sandbox>,
    ) -> Result<Option<Handler>, SandboxFailure> {
        let handler = match previous {
            // A pod that has run on this node keeps its runtime, also if an earlier release did not check it.
            Some(sandbox) => runtime_class::find(
                &self.handlers,
                sandbox.handler.as_ref().map_or("", |handler| &handler.name),
            ),
            None => {
                self.devices.check_resources(pod)?;
                runtime_class::select(&self.client, &self.handlers, pod).await
            }
        };
        let handler = handler.map_err(|e| e.to_string())?;
        self.devices.prepare(pod).await?;
        if previous.is_some() {
            self.runtime.remove_sandbox(spec::uid(pod)).await.map_err(|e| e.to_string())?;
        }
        Ok(handler)
    }

    async fn attach(&self, pod: &Pod, sandbox: &Sandbox) -> Result<Vec<IpAddr>, String> {
        let describe = |error| match error {
            NetworkError::Cni(error) => error.to_string(),
            error => format!("plugin type=\"trireme\" failed: {error}"),
        };
        let attached = self.network.attach(&pod_ref(pod), &sandbox.netns, &host_ports(pod)).await;
        Ok(attached.map_err(describe)?.ips)
    }

    /// Attaches a sandbox whose handler takes the addresses away from its network namespace, unless that was done
    /// before the agent restarted. With the addresses restored, the kernel would reset the pod's connections.
    async fn attach_once(&self, pod: &Pod, sandbox: &Sandbox) -> Result<Vec<IpAddr>, String> {
        let dir = self.layout.pod(&sandbox.id);
        let created_at = sandbox.created_at.to_string();
        let path = dir.join(ADDRESSES);
        let record = blocking::run(move || Ok(std::fs::read(path).unwrap_or_default())).await?;
        if let Ok((of_sandbox, ips)) = serde_json::from_slice::<(String, Vec<IpAddr>)>(&record)
            && of_sandbox == created_at
        {
            return Ok(ips);
        }
        let ips = self.attach(pod, sandbox).await?;
        let record = serde_json::json!([created_at, ips]).to_string();
        blocking::run(move || {
            std::fs::create_dir_all(&dir).and_then(|()| std::fs::write(dir.join(ADDRESSES), record))
        })
        .await?;
        Ok(ips)
    }

    async fn write_files(&self, pod: &Arc<Pod>, ips: &[IpAddr], names: Names) -> Result<(), String> {
        let dir = self.layout.pod(spec::uid(pod));
        let ips: Vec<String> = ips.iter().map(ToString::to_string).collect();
        let dns = self.network.dns();
        let own = pod.clone();
        let resolv = self.resolv_conf.clone();
        let warnings = blocking::run(move || {
            std::fs::create_dir_all(&dir)?;
            let node_hosts = base::system_file::read("/etc/hosts").unwrap_or_default();
            let node_resolv = base::system_file::read(resolv.path()).unwrap_or_default();
            let (resolver, warnings) = network_files::resolv_conf(&own, &dns, &node_resolv);
            std::fs::write(dir.join("etc-hosts"), network_files::hosts(&own, &ips, &names, &node_hosts))?;
            std::fs::write(dir.join("resolv.conf"), resolver)?;
            std::fs::write(dir.join("hostname"), format!("{}\n", names.hostname))?;
            Ok(warnings)
        });
        for message in warnings.await? {
            self.events.pod(pod, None, true, "DNSConfigForming", message);
        }
        Ok(())
    }
}

/// Describes a pod for the network.
pub fn pod_ref(pod: &Pod) -> PodRef {
    PodRef {
        uid: spec::uid(pod).to_owned(),
        namespace: spec::namespace(pod).to_owned(),
        name: spec::name(pod).to_owned(),
        attributes: network::PodAttributes::from_pod(pod),
    }
}

/// Returns the ports of the node that lead to a pod.
pub fn host_ports(pod: &Pod) -> Vec<HostPort> {
    let containers = spec::all_containers(pod);
    let ports = containers.iter().flat_map(|(_, c)| c.ports.iter().flatten());
    let published = ports.filter_map(|p| {
        Some(HostPort {
            protocol: match p.protocol.as_deref() {
                Some("UDP") => Protocol::Udp,
                Some("SCTP") => Protocol::Sctp,
                _ => Protocol::Tcp,
            },
            host_ip: p
                .host_ip
                .as_deref()
                .and_then(|ip| ip.parse::<IpAddr>().ok())
                .filter(|ip| !ip.is_unspecified()),
            host_port: p.host_port.and_then(|n| u16::try_from(n).ok()).filter(|n| *n > 0)?,
            container_port: u16::try_from(p.container_port).ok()?,
        })
    });
    published.collect()
}
