//! Translates a cluster file of kind, and adds what kind provides without a field.
//!
//! Invariant: each field is used, refused, or named as ignored. The fields of patches are taken out of their documents, in which
//! all scalars are text.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use api::well_known::CONTROL_PLANE_LABEL;
use base::config_file;
use ipnet::IpNet;
use serde_json::{Map, Value, json};

use super::ClusterFile;
use super::kind_format::{self as format, ProxyMode, Role};
use crate::balancer::PortMapping;
use crate::local_cluster::layout::switch_address;
use crate::local_cluster::setup::{Mount, NodeSetup, full_path};

/// Name of a cluster of kind that was given none.
const DEFAULT_NAME: &str = "kind";
pub const NO_LOAD_BALANCERS_LABEL: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
/// Directory of the volumes on a node of kind.
const VOLUMES_DIR: &str = "/var/local-path-provisioner";
/// Those of [`SERVER_FLAGS`] whose values add up.
const REPEATABLE_FLAGS: [&str; 5] = [
    "disable-admission-plugins",
    "enable-admission-plugins",
    "oidc-required-claim",
    "runtime-config",
    "service-account-issuer",
];
/// Beginnings of other flags of kube-apiserver that control access or protect data. A cluster must not start without them.
const GUARDING_FLAGS: [&str; 8] = [
    "admission-control-config-file",
    "audit-policy-file",
    "authentication-",
    "authorization-config",
    "authorization-webhook",
    "encryption-provider-config",
    "oidc-",
    "token-auth-file",
];
/// Flags of kube-apiserver that a server has, too, and that name no file.
pub const SERVER_FLAGS: [&str; 12] = [
    "disable-admission-plugins",
    "enable-admission-plugins",
    "oidc-client-id",
    "oidc-groups-claim",
    "oidc-groups-prefix",
    "oidc-issuer-url",
    "oidc-required-claim",
    "oidc-username-claim",
    "oidc-username-prefix",
    "runtime-config",
    "service-account-issuer",
    "service-node-port-range",
];
/// A part of the path of an ignored field, and the reason. The first match applies.
const REASONS: [(&str, &str); 9] = [
    ("featureGates", "Trireme has the features that Kubernetes enables by default, and no gates"),
    ("feature-gates", "Trireme has the features that Kubernetes enables by default, and no gates"),
    ("kubeletExtraArgs", "--agent-arg passes an option to all nodes"),
    ("apiServer", "--server-arg passes an option to the servers, with paths of the host"),
    ("kubeadmConfigPatches", "there is no kubeadm"),
    (
        "containerdConfigPatches",
        "there is no containerd; ~/.config/trireme/registries.yaml configures registries",
    ),
    ("kubeProxyMode", "Services always use nftables"),
    ("dnsSearch", "pods get the search domains of the host"),
    ("].image", "nodes have no image, and the API is that of Kubernetes v1.36"),
];
/// Paths on a node of kind that its kubelet, containerd or control plane reads.
const NODE_PATHS: [&str; 6] = [
    "/etc/containerd",
    "/etc/kubernetes",
    "/etc/ssl",
    "/usr/local/share/ca-certificates",
    "/var/lib/containerd",
    "/var/lib/kubelet",
];

struct Translation<'a> {
    file: ClusterFile,
    base: &'a Path,
    is_privileged: &'a dyn Fn(u16) -> bool,
}

/// Returns the counterpart of a document. `is_privileged` tells the ports on which this user cannot listen.
pub fn translate(
    document: &config_file::Node,
    base: &Path,
    is_privileged: &dyn Fn(u16) -> bool,
) -> Result<ClusterFile> {
    let source: format::File = document.read()?;
    ensure!(source.kind == "Cluster", "kind must be Cluster");
    let mut translation = Translation { file: ClusterFile::default(), base, is_privileged };
    translation.file.name = Some(source.name).filter(|name| !name.is_empty());
    translation.file.setup.kind_name = Some(DEFAULT_NAME.to_owned());
    let mut nodes = Vec::from_iter(source.nodes.into_iter().map(Option::unwrap_or_default));
    nodes.resize_with(nodes.len().max(1), Default::default);
    for index in 0..nodes.len() {
        translation.node(index, &nodes).with_context(|| format!("nodes[{index}]"))?;
    }
    translation.file.nodes = Some(u8::try_from(nodes.len()).unwrap_or(u8::MAX));
    let first = nodes.iter().position(|node| node.role != Some(Role::Worker));
    let first = first.context("nodes: one must have the role control-plane")?;
    translation.networking(source.networking.unwrap_or_default()).context("networking")?;
    // As in kind, the patches of a node follow those of the cluster.
    translation.patches("", &source.kubeadm_config_patches, None, first)?;
    for (index, node) in nodes.iter().enumerate() {
        translation.patches(&format!("nodes[{index}]."), &node.kubeadm_config_patches, Some(index), first)?;
    }
    translation.mirrors(&source.containerd_config_patches)?;
    for (api, value) in source.runtime_config {
        translation.file.server_args.push(format!("--runtime-config={api}={value}"));
    }
    let rest = json!({
        "featureGates": source.feature_gates,
        "kubeadmConfigPatchesJSON6902": source.kubeadm_json_patches,
        "containerdConfigPatchesJSON6902": source.containerd_json_patches,
    });
    name_rest(&rest, "", &mut translation.file.ignored);
    Ok(translation.file)
}

/// Completes the names of the nodes of a file of kind with that of the cluster, which an option may have `given`.
pub fn name_nodes(file: &mut ClusterFile, given: Option<&str>) -> Result<()> {
    let Some(cluster) = &mut file.setup.kind_name else { return Ok(()) };
    *cluster = given.or(file.name.as_deref()).unwrap_or(DEFAULT_NAME).to_owned();
    for name in file.setup.nodes.iter_mut().filter_map(|node| node.name.as_mut()) {
        *name = format!("{cluster}-{name}");
        let reasons = [api::formats::names::subdomain(name), api::formats::names::label_value(name)].concat();
        ensure!(
            reasons.is_empty(),
            "the cluster's name gives the invalid node name {name}: {}",
            reasons.join("; ")
        );
    }
    Ok(())
}

impl Translation<'_> {
    /// A control plane of kind is a node, too. So it becomes a server and a node.
    fn node(&mut self, index: usize, all: &[format::Node]) -> Result<()> {
        let node = &all[index];
        let is_worker = |node: &format::Node| node.role == Some(Role::Worker);
        let role = if is_worker(node) { "worker" } else { "control-plane" };
        let number = all[..=index].iter().filter(|other| is_worker(other) == is_worker(node)).count();
        let name = if number == 1 { role.to_owned() } else { format!("{role}{number}") };
        let mut setup = NodeSetup { name: Some(name), labels: node.labels.clone(), ..NodeSetup::default() };
        if !is_worker(node) {
            self.file.servers = Some(self.file.servers.unwrap_or(0).saturating_add(1));
            setup.labels.insert(CONTROL_PLANE_LABEL.to_owned(), String::new());
            if all.len() > 1 {
                setup.labels.insert(NO_LOAD_BALANCERS_LABEL.to_owned(), String::new());
                setup.taints.push(format!("{CONTROL_PLANE_LABEL}:NoSchedule"));
            }
        }
        for (number, mount) in node.extra_mounts.iter().enumerate() {
            let path = format!("extraMounts[{number}]");
            setup.mounts.extend(self.mount(mount, &format!("nodes[{index}].{path}")).context(path)?);
        }
        for (number, mapping) in node.extra_port_mappings.iter().enumerate() {
            let path = format!("extraPortMappings[{number}]");
            self.port_mapping(index, mapping, &format!("nodes[{index}].{path}")).context(path)?;
        }
        let image = Some(&node.image).filter(|image| !image.is_empty());
        let rest = json!({"image": image, "kubeadmConfigPatchesJSON6902": node.kubeadm_json_patches});
        name_rest(&rest, &format!("nodes[{index}]"), &mut self.file.ignored);
        self.file.setup.nodes.push(setup);
        Ok(())
    }

    /// `up` creates a missing directory.
    fn mount(&mut self, mount: &format::Mount, path: &str) -> Result<Option<Mount>> {
        let node = &mount.container_path;
        ensure!(
            !Path::new(node).starts_with(VOLUMES_DIR),
            "the data of claims cannot be kept in a mounted directory: remove the mount of {node}, and set --data-dir, or \
             use a hostPath volume in another mount"
        );
        if NODE_PATHS.iter().any(|dir| Path::new(node).starts_with(dir)) {
            self.file.ignored.push(format!("{path}: {node} is for the programs of a node of kind"));
            return Ok(None);
        }
        let host = full_path(&mount.host_path, self.base).context("hostPath")?;
        Mount::new(&host.canonicalize().unwrap_or(host), node, mount.read_only == Some(true)).map(Some)
    }

    fn port_mapping(&mut self, index: usize, mapping: &format::PortMapping, path: &str) -> Result<()> {
        let format::PortMapping { container_port: port, host_port, listen_address, protocol } = mapping;
        let node = format!("node-{}", index + 1);
        let host_port = host_port.filter(|port| !matches!(port, 0 | -1));
        let address = if listen_address.is_empty() { String::new() } else { format!("{listen_address}:") };
        let protocol = if protocol.is_empty() { "tcp" } else { protocol };
        let text = format!("{address}{}:{node}:{port}/{protocol}", host_port.unwrap_or(1));
        let mapping: PortMapping = text.parse().ok().context(
            "it needs ports from 1 to 65535, an IP address as listenAddress, and the protocol TCP or UDP",
        )?;
        if host_port.is_none() {
            self.file.ignored.push(format!("{path}: no random port is published: set hostPort"));
            return Ok(());
        }
        ensure!(
            !(self.is_privileged)(mapping.host_port),
            "{}",
            crate::up::published::privileged_advice(mapping.host_port)
        );
        self.file.setup.published.push(mapping);
        Ok(())
    }

    fn networking(&mut self, networking: format::Networking) -> Result<()> {
        self.subnets(&mut json!({"networking": {"podSubnet": networking.pod_subnet, "serviceSubnet": networking.service_subnet}}))?;
        let file = &mut self.file;
        file.ip_family = networking.ip_family;
        if !networking.api_server_address.is_empty() {
            file.listen_address = Some(networking.api_server_address.parse().context("apiServerAddress")?);
            // The mappings would otherwise listen on that address, too.
            for mapping in &mut file.setup.published {
                mapping.address.get_or_insert(std::net::Ipv4Addr::LOCALHOST.into());
            }
        }
        let port = networking.api_server_port.filter(|port| !matches!(port, 0 | -1));
        file.port = port
            .map(u16::try_from)
            .transpose()
            .ok()
            .context("apiServerPort must be a port from 1 to 65535")?;
        if networking.disable_default_cni == Some(true) {
            file.agent_args.push("--pod-network=cni".to_owned());
        }
        if matches!(networking.kube_proxy_mode, Some(ProxyMode::None)) {
            file.agent_args.push("--service-proxy=off".to_owned());
        }
        let other_mode =
            matches!(networking.kube_proxy_mode, Some(ProxyMode::Iptables | ProxyMode::Ipvs)).then_some(true);
        let rest = json!({"kubeProxyMode": other_mode, "dnsSearch": networking.dns_search.map(|names| names.join(","))});
        name_rest(&rest, "networking", &mut file.ignored);
        Ok(())
    }

    /// Takes the ranges of pods and Services out of a patch.
    fn subnets(&mut self, patch: &mut Value) -> Result<()> {
        for (name, flag) in [("podSubnet", "--cluster-cidr="), ("serviceSubnet", "--service-cidr=")] {
            let ranges = take_text(patch, &format!("/networking/{name}"));
            let Some(ranges) = ranges.filter(|ranges| !ranges.is_empty()) else { continue };
            for range in ranges.split(',') {
                let range: IpNet = range.parse().with_context(|| format!("{name} {range:?}"))?;
                let has_nodes = range.contains(&IpAddr::from(switch_address()));
                ensure!(
                    !has_nodes,
                    "{name} {range} overlaps the nodes' network, 10.200.0.0/24: choose another range"
                );
            }
            set_argument(&mut self.file.server_args, flag, &ranges);
            set_argument(&mut self.file.agent_args, flag, &ranges);
        }
        Ok(())
    }

    /// Applies the patches of a node, or of the cluster. `first` is the index of the first control plane.
    fn patches(&mut self, owner: &str, patches: &[String], node: Option<usize>, first: usize) -> Result<()> {
        for (number, patch) in patches.iter().enumerate() {
            let path = format!("{owner}kubeadmConfigPatches[{number}]");
            for (_, text) in config_file::documents(patch) {
                let mut document = super::as_json(&config_file::parse(text).context(path.clone())?);
                let [kind, ..] =
                    ["/kind", "/apiVersion", "/metadata/name"].map(|field| take_text(&mut document, field));
                // Of the patches for all nodes, the first control plane gets `InitConfiguration`, and the others `JoinConfiguration`.
                let is_init = kind.as_deref() == Some("InitConfiguration");
                self.registration(&mut document, |index| {
                    node.map_or(is_init == (index == first), |node| node == index)
                });
                self.cluster_configuration(&mut document).context(path.clone())?;
                name_rest(&document, &path, &mut self.file.ignored);
            }
        }
        Ok(())
    }

    /// Takes the labels and taints out of a patch, for the nodes to whose indexes it `applies`.
    fn registration(&mut self, patch: &mut Value, applies: impl Fn(usize) -> bool) {
        let mut list = |flag: &str| {
            let values = take_arguments(patch, "/nodeRegistration/kubeletExtraArgs", flag).join(",");
            Vec::from_iter(
                values.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned),
            )
        };
        let (labels, further_taints) = (list("node-labels"), list("register-with-taints"));
        let labels = labels.iter().map(|label| label.split_once('=').unwrap_or((label, "")));
        let labels: BTreeMap<String, String> =
            labels.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        let taint = |taint: &Value| {
            let [key, value, effect] =
                ["key", "value", "effect"].map(|field| taint[field].as_str().unwrap_or_default());
            format!("{key}{}{value}:{effect}", if value.is_empty() { "" } else { "=" })
        };
        let taints = take(patch, "/nodeRegistration/taints")
            .as_array()
            .map(|list| Vec::from_iter(list.iter().map(taint)));
        for (_, setup) in self.file.setup.nodes.iter_mut().enumerate().filter(|(index, _)| applies(*index)) {
            setup.labels.extend(labels.clone());
            if let Some(taints) = &taints {
                setup.taints.clone_from(taints);
            }
            setup.taints.retain(|taint| !further_taints.contains(taint));
            setup.taints.extend_from_slice(&further_taints);
        }
    }

    /// Takes the settings of the servers out of a patch.
    fn cluster_configuration(&mut self, patch: &mut Value) -> Result<()> {
        let names = take(patch, "/apiServer/certSANs");
        self.file
            .tls_san
            .extend(names.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned));
        let arguments = &mut self.file.server_args;
        for flag in SERVER_FLAGS {
            for value in take_arguments(patch, "/apiServer/extraArgs", flag) {
                // Each control plane may have the same patch.
                let replaced = if REPEATABLE_FLAGS.contains(&flag) { value.as_str() } else { "" };
                arguments.retain(|old| {
                    old.strip_prefix(&format!("--{flag}="))
                        .is_none_or(|old| !replaced.is_empty() && old != replaced)
                });
                arguments.push(format!("--{flag}={value}"));
            }
        }
        let left = patch["apiServer"]["extraArgs"]
            .as_object()
            .into_iter()
            .flatten()
            .filter(|(_, value)| !value.is_null());
        if let Some(flag) =
            left.map(|(flag, _)| flag).find(|flag| GUARDING_FLAGS.iter().any(|start| flag.starts_with(start)))
        {
            bail!(
                "the API server's {flag} cannot be taken from this file: remove it, and pass the option of `trireme server` \
                 with --server-arg, and with paths of the host"
            );
        }
        if let Some(domain) = take_text(patch, "/networking/dnsDomain") {
            set_argument(&mut self.file.server_args, "--cluster-domain=", &domain);
            set_argument(&mut self.file.agent_args, "--cluster-domain=", &domain);
        }
        self.subnets(patch)
    }

    /// Takes the mirrors out of the patches for containerd.
    fn mirrors(&mut self, patches: &[String]) -> Result<()> {
        let mut mirrors = Map::new();
        for (number, patch) in patches.iter().enumerate() {
            let path = format!("containerdConfigPatches[{number}]");
            let mut document: Value =
                toml::from_str(patch).map_err(|error| anyhow::anyhow!("{path}: {}", error.message()))?;
            take(&mut document, "/version");
            let plugins = document.get_mut("plugins").and_then(Value::as_object_mut).into_iter().flatten();
            let entries =
                plugins.filter_map(|(_, plugin)| plugin.pointer_mut("/registry/mirrors")?.as_object_mut());
            for (registry, mirror) in entries.flatten() {
                mirrors.insert(registry.clone(), json!({"endpoint": take(mirror, "/endpoint")}));
            }
            name_rest(&document, &path, &mut self.file.ignored);
        }
        if !mirrors.is_empty() {
            let text = json!({"mirrors": mirrors}).to_string();
            super::check_registries(&text).context("containerdConfigPatches")?;
            self.file.setup.registries = Some(text.into());
        }
        Ok(())
    }
}

/// Replaces the value of a flag, which ends with `=`.
fn set_argument(arguments: &mut Vec<String>, flag: &str, value: &str) {
    arguments.retain(|argument| !argument.starts_with(flag));
    arguments.push(format!("{flag}{value}"));
}

fn take(owner: &mut Value, pointer: &str) -> Value {
    owner.pointer_mut(pointer).map(Value::take).unwrap_or_default()
}

/// A value of another type stays, and is named as ignored.
fn take_text(owner: &mut Value, pointer: &str) -> Option<String> {
    let text = owner.pointer(pointer)?.as_str()?.to_owned();
    take(owner, pointer);
    Some(text)
}

/// Takes the values of a flag out of kubeadm's arguments, which are a map, or a list of names and values.
fn take_arguments(patch: &mut Value, pointer: &str, flag: &str) -> Vec<String> {
    let Some(arguments) = patch.pointer_mut(pointer) else { return Vec::new() };
    if let Value::Array(list) = arguments {
        let mut by_name: BTreeMap<String, Vec<Value>> = BTreeMap::new();
        for item in list.iter() {
            by_name
                .entry(item["name"].as_str().unwrap_or_default().to_owned())
                .or_default()
                .push(item["value"].clone());
        }
        *arguments = json!(by_name);
    }
    let values = take(arguments, &format!("/{flag}"));
    let values = values.as_array().map_or(std::slice::from_ref(&values), Vec::as_slice);
    values.iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Adds the paths of the values that are left.
fn name_rest(value: &Value, path: &str, ignored: &mut Vec<String>) {
    match value {
        Value::Null => {}
        Value::Object(fields) if !path.contains("JSON6902[") && !path.contains("extraVolumes[") => {
            let dot = if path.is_empty() { "" } else { "." };
            fields.iter().for_each(|(key, value)| name_rest(value, &format!("{path}{dot}{key}"), ignored));
        }
        Value::Array(items) => {
            items
                .iter()
                .enumerate()
                .for_each(|(index, item)| name_rest(item, &format!("{path}[{index}]"), ignored));
        }
        _ => {
            let reason = REASONS.iter().find(|(part, _)| path.contains(part));
            ignored.push(format!(
                "{path}: {}",
                reason.map_or("Trireme has no such setting", |(_, reason)| reason)
            ));
        }
    }
}
