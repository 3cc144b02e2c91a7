//! Translates a cluster file of kind.
//!
//! Invariant: each field is either taken out of the document and used, or named as ignored. All scalars are text.

use std::net::IpAddr;
use std::path::Path;
use std::sync::LazyLock;

use anyhow::{Context, Result, bail};
use api::well_known::CONTROL_PLANE_LABEL;
use base::config_file;
use ipnet::IpNet;
use regex::Regex;
use serde_json::{Map, Value, json};

use super::ClusterFile;
use crate::balancer::PortMapping;
use crate::local_cluster::layout::switch_address;
use crate::local_cluster::setup::{Mount, NodeSetup, existing_path};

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
const NODE_PATHS: [&str; 7] = [
    "/etc/containerd",
    "/etc/kubernetes",
    "/etc/ssl",
    "/usr/local/share/ca-certificates",
    "/var/lib/containerd",
    "/var/lib/kubelet",
    "/var/local-path-provisioner",
];

struct Translation<'a> {
    file: ClusterFile,
    base: &'a Path,
    is_privileged: &'a dyn Fn(u16) -> bool,
}

/// Returns the counterpart of a document. `is_privileged` tells the ports on which this user cannot listen.
pub fn translate(
    mut document: Value,
    base: &Path,
    is_privileged: &dyn Fn(u16) -> bool,
) -> Result<ClusterFile> {
    let mut translation = Translation { file: ClusterFile::default(), base, is_privileged };
    take(&mut document, "/apiVersion");
    if take_text(&mut document, "/kind").as_deref() != Some("Cluster") {
        bail!("kind must be Cluster");
    }
    translation.file.name = take_text(&mut document, "/name");
    translation.subnets(&mut document);
    let nodes = &document["nodes"];
    if nodes.is_object() || nodes.as_str().is_some_and(|text| !text.is_empty()) {
        bail!("nodes must be a list, with a dash before each node");
    }
    if items(&mut document, "nodes").next().is_none() {
        document["nodes"] = json!([{}]);
    }
    for (index, node) in items(&mut document, "nodes").enumerate() {
        translation.node(index, node).with_context(|| format!("nodes[{index}]"))?;
    }
    translation.file.nodes = Some(u8::try_from(translation.file.setup.nodes.len()).unwrap_or(u8::MAX));
    translation.file.servers.context("nodes: one must have the role control-plane")?;
    translation.networking(&mut document).context("networking")?;
    translation.patches(&mut document, None).context("kubeadmConfigPatches")?;
    translation.mirrors(&mut document);
    for (api, value) in take_map(&mut document, "/runtimeConfig") {
        translation
            .file
            .server_args
            .push(format!("--runtime-config={api}={}", value.as_str().unwrap_or_default()));
    }
    name_rest(&document, "", &mut translation.file.ignored);
    Ok(translation.file)
}

impl Translation<'_> {
    /// A control plane of kind is a node, too. So it becomes a server and a node.
    fn node(&mut self, index: usize, node: &mut Value) -> Result<()> {
        let mut setup = NodeSetup::default();
        match take_text(node, "/role").as_deref() {
            None | Some("control-plane") => {
                self.file.servers = Some(self.file.servers.unwrap_or(0).saturating_add(1));
                setup.labels.insert(CONTROL_PLANE_LABEL.to_owned(), String::new());
            }
            Some("worker") => {}
            Some(other) => bail!("role {other:?} must be control-plane or worker"),
        }
        for (key, value) in take_map(node, "/labels") {
            setup.labels.insert(key, value.as_str().unwrap_or_default().to_owned());
        }
        for (number, mount) in items(node, "extraMounts").enumerate() {
            match self.mount(mount) {
                Ok(mount) => setup.mounts.push(mount),
                Err(reason) => {
                    self.file.ignored.push(format!("nodes[{index}].extraMounts[{number}]: {reason:#}"))
                }
            }
        }
        for (number, mapping) in items(node, "extraPortMappings").enumerate() {
            match self.port_mapping(index, mapping) {
                Ok(mapping) => self.file.setup.published.push(mapping),
                Err(reason) => {
                    self.file.ignored.push(format!("nodes[{index}].extraPortMappings[{number}]: {reason:#}"))
                }
            }
        }
        self.file.setup.nodes.push(setup);
        self.patches(node, Some(index)).context("kubeadmConfigPatches")
    }

    fn mount(&self, mount: &mut Value) -> Result<Mount> {
        let [host, node, read_only] = ["/hostPath", "/containerPath", "/readOnly"]
            .map(|field| take_text(mount, field).unwrap_or_default());
        // Pods share the mounts of the host, and have its labels.
        for field in ["/propagation", "/selinuxRelabel"] {
            take(mount, field);
        }
        if NODE_PATHS.iter().any(|path| Path::new(&node).starts_with(path)) {
            bail!("{node} is for the programs of a node of kind, and only hostPath volumes would see it");
        }
        let host = existing_path(&host, self.base).context("create the directory, and repeat `up`")?;
        Mount::new(&host, &node, is_true(&read_only))
    }

    fn port_mapping(&self, index: usize, mapping: &mut Value) -> Result<PortMapping> {
        let [address, host_port, port, protocol] =
            ["/listenAddress", "/hostPort", "/containerPort", "/protocol"]
                .map(|field| take_text(mapping, field).unwrap_or_default());
        let node = format!("node-{}", index + 1);
        if matches!(host_port.as_str(), "" | "0" | "-1") {
            bail!("a random host port is not supported: use --publish HOST_PORT:{node}:{port}");
        }
        let address = if address.is_empty() { address } else { address + ":" };
        let protocol = if protocol.is_empty() { "tcp" } else { &protocol };
        let mapping: PortMapping = format!("{address}{host_port}:{node}:{port}/{protocol}").parse().ok().context(
            "it needs a hostPort and a containerPort, an IP address as listenAddress, and the protocol TCP or UDP",
        )?;
        if (self.is_privileged)(mapping.host_port) {
            bail!("{}", crate::up::published::privileged_advice(mapping.host_port));
        }
        Ok(mapping)
    }

    fn networking(&mut self, document: &mut Value) -> Result<()> {
        let mut field =
            |name: &str| take_text(document, &format!("/networking/{name}")).filter(|text| !text.is_empty());
        let file = &mut self.file;
        file.ip_family =
            field("ipFamily").map(|text| config_file::read(&text)).transpose().context("ipFamily")?;
        file.listen_address =
            field("apiServerAddress").map(|text| text.parse()).transpose().context("apiServerAddress")?;
        if file.listen_address.is_some() {
            // The mappings would otherwise listen on that address, too.
            for mapping in &mut file.setup.published {
                mapping.address.get_or_insert(std::net::Ipv4Addr::LOCALHOST.into());
            }
        }
        let port = field("apiServerPort").filter(|port| !matches!(port.as_str(), "0" | "-1"));
        file.port = port.map(|text| text.parse()).transpose().context("apiServerPort")?;
        if field("disableDefaultCNI").is_some_and(|text| is_true(&text)) {
            file.agent_args.push("--pod-network=cni".to_owned());
        }
        match field("kubeProxyMode") {
            Some(mode) if mode == "none" => file.agent_args.push("--service-proxy=off".to_owned()),
            Some(mode) if mode != "nftables" => document["networking"]["kubeProxyMode"] = mode.into(),
            _ => {}
        }
        Ok(())
    }

    /// Takes the ranges of pods and Services out of the document or a patch, which have the same fields for them.
    fn subnets(&mut self, owner: &mut Value) {
        let has_nodes = |range: &str| {
            range.parse().is_ok_and(|range: IpNet| range.contains(&IpAddr::from(switch_address())))
        };
        for (name, flag) in [("podSubnet", "--cluster-cidr="), ("serviceSubnet", "--service-cidr=")] {
            let ranges = take_text(owner, &format!("/networking/{name}"));
            let Some(ranges) = ranges.filter(|ranges| !ranges.is_empty()) else { continue };
            if ranges.split(',').any(has_nodes) {
                self.file
                    .ignored
                    .push(format!("networking.{name}: it overlaps the nodes' network, 10.200.0.0/24"));
                continue;
            }
            set_argument(&mut self.file.server_args, flag, &ranges);
            set_argument(&mut self.file.agent_args, flag, &ranges);
        }
    }

    /// Replaces the patches of a node, or of the cluster, by their documents, and takes the known fields out of those.
    fn patches(&mut self, owner: &mut Value, node: Option<usize>) -> Result<()> {
        for patch in items(owner, "kubeadmConfigPatches") {
            let mut documents = Vec::new();
            for (_, text) in config_file::documents(patch.as_str().context("each patch must be text")?) {
                documents.push(super::as_json(&config_file::parse(text)?));
            }
            documents.iter_mut().for_each(|document| self.patch(document, node));
            *patch = if documents.len() == 1 { documents.remove(0) } else { documents.into() };
        }
        Ok(())
    }

    fn patch(&mut self, patch: &mut Value, node: Option<usize>) {
        let [kind, ..] = ["/kind", "/apiVersion", "/metadata/name"].map(|field| take_text(patch, field));
        let labels = take_argument(patch, "/nodeRegistration/kubeletExtraArgs", "node-labels");
        let labels = labels.iter().flat_map(|text| text.split(',')).filter(|label| !label.trim().is_empty());
        let labels = labels.map(|label| label.trim().split_once('=').unwrap_or((label.trim(), "")));
        // Of the patches for all nodes, the first one gets `InitConfiguration`, and the others `JoinConfiguration`.
        let is_init = kind.as_deref() == Some("InitConfiguration");
        for (index, setup) in self.file.setup.nodes.iter_mut().enumerate() {
            if node.map_or(is_init == (index == 0), |node| node == index) {
                setup.labels.extend(labels.clone().map(|(key, value)| (key.to_owned(), value.to_owned())));
            }
        }
        let names = take(patch, "/apiServer/certSANs");
        self.file
            .tls_san
            .extend(names.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned));
        for flag in SERVER_FLAGS {
            if let Some(value) = take_argument(patch, "/apiServer/extraArgs", flag) {
                set_argument(&mut self.file.server_args, &format!("--{flag}="), &value);
            }
        }
        self.subnets(patch);
    }

    /// Takes the mirrors out of the patches for containerd.
    fn mirrors(&mut self, document: &mut Value) {
        static MIRROR: LazyLock<Regex> = LazyLock::new(|| {
            Regex::new(r#"\[[^\]\n]*\.mirrors\.["']([^"']+)["']\]\s*endpoint\s*=\s*\[([^\]]*)\]"#)
                .expect("valid")
        });
        let mut mirrors = Map::new();
        for patch in items(document, "containerdConfigPatches") {
            let text = patch.as_str().unwrap_or_default();
            for (_, [registry, list]) in MIRROR.captures_iter(text).map(|found| found.extract()) {
                let urls: Vec<&str> = list.split(['"', '\'']).skip(1).step_by(2).collect();
                mirrors.insert(registry.to_owned(), json!({"endpoint": urls}));
            }
            let has_setting = |line: &str| !line.trim_start().starts_with('#') && line.contains('=');
            *patch =
                if MIRROR.replace_all(text, "").lines().any(has_setting) { text.into() } else { Value::Null };
        }
        self.file.setup.registries =
            (!mirrors.is_empty()).then(|| json!({"mirrors": mirrors}).to_string().into());
    }
}

/// Replaces the value of a flag, which ends with `=`.
fn set_argument(arguments: &mut Vec<String>, flag: &str, value: &str) {
    arguments.retain(|argument| !argument.starts_with(flag));
    arguments.push(format!("{flag}{value}"));
}

fn is_true(text: &str) -> bool {
    matches!(text.to_lowercase().as_str(), "true" | "yes" | "on")
}

fn items<'v>(owner: &'v mut Value, key: &str) -> impl Iterator<Item = &'v mut Value> + use<'v> {
    owner.get_mut(key).and_then(Value::as_array_mut).into_iter().flatten()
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

fn take_map(owner: &mut Value, pointer: &str) -> Map<String, Value> {
    owner.pointer_mut(pointer).and_then(Value::as_object_mut).map(std::mem::take).unwrap_or_default()
}

/// Takes a flag out of kubeadm's arguments, which are a map, or a list of names and values.
fn take_argument(patch: &mut Value, pointer: &str, flag: &str) -> Option<String> {
    let arguments = patch.pointer_mut(pointer)?;
    if let Some(list) = arguments.as_array() {
        *arguments = list
            .iter()
            .map(|item| (item["name"].as_str().unwrap_or_default(), item["value"].clone()))
            .collect();
    }
    take_text(arguments, &format!("/{flag}"))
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
