//! Creation of pod sandboxes: namespaces, network, and the files that all containers mount.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use network::{HostPort, PodNetwork, PodRef, Protocol};
use runtime::Runtime;

use crate::devices::DeviceManager;
use crate::events::EventRecorder;
use crate::metrics::Metrics;
use crate::network_files::{self, Names};
use crate::pod::input::SandboxFailure;
use crate::pod::spec;
use crate::runtime_class;
use crate::volumes::Layout;
use crate::{blocking, container_spec, logs};

/// Creates the sandboxes of a node's pods.
pub struct SandboxManager {
    pub client: kube::Client,
    pub runtime: Arc<Runtime>,
    pub network: Arc<dyn PodNetwork>,
    pub devices: Arc<DeviceManager>,
    pub layout: Layout,
    pub events: EventRecorder,
    pub metrics: Metrics,
    pub node_name: String,
    pub node_ip: IpAddr,
    /// Maximum number of processes and threads per pod. A resize leaves it unchanged.
    pub pod_max_pids: Option<u64>,
    /// Directory of all container logs.
    pub log_dir: PathBuf,
    /// The node's `resolv.conf`.
    pub resolv_conf: PathBuf,
}

impl SandboxManager {
    /// Creates the sandbox of `pod` and returns the pod's addresses. A sandbox of an earlier attempt is removed.
    pub async fn create(&self, pod: &Arc<Pod>, attempt: u32) -> Result<Vec<IpAddr>, SandboxFailure> {
        let uid = spec::uid(pod);
        let is_current = self.runtime.sandbox(uid).map(|s| s.ready && s.attempt == attempt);
        // A pod that has run on this node goes on, also if an earlier release did not check it.
        if is_current.is_none() {
            self.check_support(pod).await?;
        }
        if is_current != Some(true) {
            self.devices.prepare(pod).await?;
        }
        if is_current == Some(false) {
            self.runtime.remove_sandbox(uid).await.map_err(|e| e.to_string())?;
        }
        let names = network_files::names(pod, &self.node_name, &self.network.dns().domain)?;
        let log_dir = logs::files::without_link(container_spec::log_dir(&self.log_dir, pod));
        let mut spec = container_spec::sandbox(pod, names.hostname.clone(), attempt, log_dir);
        spec.cgroup.resources.pids = self.pod_max_pids;
        let in_host = spec.host_network;
        let created = self.metrics.operation("run_podsandbox", self.runtime.create_sandbox(spec)).await;
        let created = created.map_err(|e| format!("rpc error: {e}"))?;
        let ips = if in_host {
            vec![self.node_ip]
        } else {
            let attached = self.network.attach(&pod_ref(pod), &created.netns, &host_ports(pod)).await;
            attached.map_err(|e| format!("plugin type=\"trireme\" failed: {e}"))?.ips
        };
        self.write_files(pod, &ips, names).await?;
        Ok(ips)
    }

    /// Returns an error if this node lacks the devices or the runtime that `pod` requires.
    async fn check_support(&self, pod: &Pod) -> Result<(), SandboxFailure> {
        self.devices.check_resources(pod)?;
        let checked = runtime_class::check(&self.client, pod).await;
        checked.map_err(|error| SandboxFailure::NotCreated(error.to_string()))
    }

    async fn write_files(&self, pod: &Arc<Pod>, ips: &[IpAddr], names: Names) -> Result<(), String> {
        let dir = self.layout.pod(spec::uid(pod));
        let ips: Vec<String> = ips.iter().map(ToString::to_string).collect();
        let dns = self.network.dns();
        let (own, resolv) = (pod.clone(), self.resolv_conf.clone());
        let warnings = blocking::run(move || {
            std::fs::create_dir_all(&dir)?;
            let node_hosts = std::fs::read_to_string("/etc/hosts").unwrap_or_default();
            let node_resolv = std::fs::read_to_string(resolv).unwrap_or_default();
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

fn pod_ref(pod: &Pod) -> PodRef {
    PodRef {
        uid: spec::uid(pod).to_owned(),
        namespace: spec::namespace(pod).to_owned(),
        name: spec::name(pod).to_owned(),
        attributes: network::PodAttributes::from_pod(pod),
    }
}

fn host_ports(pod: &Pod) -> Vec<HostPort> {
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
