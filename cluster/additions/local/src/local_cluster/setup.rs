//! The parts of a local cluster that belong to a project: published ports, mounts, labels, registries and manifests.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, Result, ensure};
use base::Secret;
use serde::{Deserialize, Serialize};

use crate::balancer::PortMapping;
use host::user_settings::docker::{HUB, HUB_HOST};

#[derive(Clone, Debug, Default, Serialize, Deserialize, PartialEq, Eq)]
#[serde(default)]
pub struct Setup {
    pub published: Vec<PortMapping>,
    /// Ports of the host that the cluster may reach.
    pub host_ports: Vec<u16>,
    /// Registries for which pods may use the user's login.
    pub logins: Vec<String>,
    /// The name that kind would give the cluster, if its file is one of kind.
    pub kind_name: Option<String>,
    /// Mounts of all nodes.
    pub mounts: Vec<Mount>,
    /// Settings of `node-1` and the following nodes.
    pub nodes: Vec<NodeSetup>,
    /// Text of a `registries.yaml`.
    pub registries: Option<Secret>,
    /// Files and directories of manifests.
    pub manifests: Vec<PathBuf>,
    /// The cluster file, unless a name has selected the cluster.
    pub unnamed_file: Option<PathBuf>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, PartialEq, Eq)]
#[serde(default)]
pub struct NodeSetup {
    /// The name and the taints with which the node is created.
    pub name: Option<String>,
    pub taints: Vec<String>,
    pub labels: BTreeMap<String, String>,
    pub mounts: Vec<Mount>,
}

/// A path of the host, and the path under which `hostPath` volumes find it.
#[derive(Clone, Debug, Serialize, Deserialize, PartialEq, Eq)]
pub struct Mount {
    pub host: PathBuf,
    pub node: PathBuf,
    pub is_read_only: bool,
}

// Options of `trireme local up`, which later runs keep.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct SetupOptions {
    /// Publish a port of a node (node-1 by default) or of a LoadBalancer Service on the host, such as 8080:30080,
    /// 8080:node-2:80 or 5432:shop/db:5432 (repeatable). Replaces those of earlier runs; an empty value removes them.
    #[arg(long, value_name = "[IP:]HOST_PORT:[TARGET:]PORT[/udp]")]
    publish: Vec<String>,
    /// Make a directory of the host available to hostPath volumes under the path NODE (repeatable). Replaces those of
    /// earlier runs; an empty value removes them.
    #[arg(long, value_name = "HOST:NODE[:ro]")]
    mount: Vec<String>,
    /// Let pods reach a port of the host, which they find at host.trireme.internal (repeatable). Replaces those of
    /// earlier runs; an empty value removes them.
    #[arg(long, value_name = "PORT", value_delimiter = ',')]
    allow_host_port: Vec<String>,
    /// Let pods pull from a registry, such as ghcr.io, with your login of Docker or Podman (repeatable). Replaces those of
    /// earlier runs; an empty value removes them.
    #[arg(long, value_name = "REGISTRY", value_delimiter = ',')]
    allow_login: Vec<String>,
}

impl SetupOptions {
    /// Returns whether `--mount` has an empty value.
    pub fn removes_mounts(&self) -> bool {
        self.mount.iter().any(String::is_empty)
    }
}

impl Mount {
    /// Parses `HOST:NODE[:ro]`. A relative path of the host begins at `base`.
    pub fn parse(text: &str, base: &Path) -> Result<Mount> {
        let paths = text.strip_suffix(":ro").or(text.strip_suffix(":rw")).unwrap_or(text);
        let (host, node) = paths.rsplit_once(':').context("it must be HOST:NODE or HOST:NODE:ro")?;
        ensure!(node.starts_with('/') || !host.contains(':'), "the option {node:?} is not ro or rw");
        Mount::new(&existing_path(host, base)?, node, text.ends_with(":ro"))
    }

    /// Returns the entry of an agent's `hostPathMap`.
    pub fn entry(&self) -> String {
        format!(
            "{}={}{}",
            self.node.display(),
            self.host.display(),
            if self.is_read_only { ":ro" } else { "" }
        )
    }

    pub fn new(host: &Path, node: &str, is_read_only: bool) -> Result<Mount> {
        let path = Path::new(node);
        let is_plain = !node.contains('=') && !path.components().any(|part| part == Component::ParentDir);
        ensure!(
            path.is_absolute() && path.parent().is_some() && is_plain,
            "the path on the node must be absolute, such as /src, without `..` and `=`"
        );
        Ok(Mount { host: host.to_owned(), node: path.components().collect(), is_read_only })
    }
}

/// Returns the real path of a file or directory. A relative one begins at `base`, and `~/` at the caller's home directory.
pub fn existing_path(text: &str, base: &Path) -> Result<PathBuf> {
    let path = full_path(text, base)?;
    path.canonicalize().with_context(|| format!("open {}", path.display()))
}

/// Like [`existing_path`], but the file need not exist, and links are not resolved.
pub fn full_path(text: &str, base: &Path) -> Result<PathBuf> {
    ensure!(!text.is_empty(), "the path is empty");
    Ok(match text.strip_prefix("~/") {
        Some(rest) => host::caller::home()?.join(rest),
        None => std::path::absolute(base.join(text))?,
    })
}

/// Parses the host of a registry, and returns it as it is in the full names of images.
pub fn parse_registry(text: &str) -> Result<String> {
    let host = if text == HUB_HOST { HUB } else { text };
    let name = runtime::image::normalize(&format!("{host}/a/b")).ok();
    let registry = name
        .as_deref()
        .and_then(|name| name.strip_suffix("/a/b:latest"))
        .filter(|found| !found.contains('/'));
    registry
        .map(str::to_owned)
        .context("it must be the host of a registry, such as docker.io or registry.example.com:5000")
}

/// Parses each value that is not empty. An error names the value and its option or key.
pub fn parse_each<T>(option: &str, values: &[String], parse: impl Fn(&str) -> Result<T>) -> Result<Vec<T>> {
    let values = values.iter().filter(|text| !text.is_empty());
    values.map(|text| parse(text).with_context(|| format!("invalid {option} {text:?}"))).collect()
}

/// Parses a port that is not 0.
pub fn parse_port(text: &str) -> Result<u16> {
    text.parse().ok().filter(|port| *port > 0).context("it must be a port from 1 to 65535")
}

impl Setup {
    /// Replaces the recorded setup with that of a file, and adds the options. Without a file, they replace their parts.
    pub fn update(&mut self, of_file: Option<&Setup>, given: &SetupOptions) -> Result<()> {
        if let Some(of_file) = of_file {
            // A node keeps its entry, so that its labels are removed.
            let entries = self.nodes.len().max(of_file.nodes.len());
            self.clone_from(of_file);
            self.nodes.resize_with(entries, NodeSetup::default);
        }
        let published: Vec<PortMapping> = parse_each("--publish", &given.publish, str::parse)?;
        let mounts = parse_each("--mount", &given.mount, |text| Mount::parse(text, Path::new(".")))?;
        let host_ports = parse_each("--allow-host-port", &given.allow_host_port, parse_port)?;
        let logins = parse_each("--allow-login", &given.allow_login, parse_registry)?;
        let keeps = |values: &[String]| of_file.is_some() || values.is_empty();
        let is_replaced = |old: &PortMapping| published.iter().any(|new| new.host_port == old.host_port);
        self.published.retain(|old| keeps(&given.publish) && !is_replaced(old));
        self.mounts.retain(|_| keeps(&given.mount));
        self.host_ports.retain(|_| keeps(&given.allow_host_port));
        self.logins.retain(|_| keeps(&given.allow_login));
        self.logins.extend(logins);
        self.published.extend(published);
        self.mounts.extend(mounts);
        self.host_ports.extend(host_ports);
        Ok(())
    }

    /// Returns the mounts of the node with this index as entries of the agent's `hostPathMap`. Its own replace those of all.
    pub fn host_path_map(&self, index: usize) -> Vec<String> {
        let by_path: BTreeMap<_, _> = self.mounts_of(index).map(|mount| (&mount.node, mount)).collect();
        by_path.into_values().map(Mount::entry).collect()
    }

    /// Returns the mounts of all nodes, and then those of the node with this index.
    pub fn mounts_of(&self, index: usize) -> impl Iterator<Item = &Mount> {
        self.mounts.iter().chain(self.nodes.get(index).into_iter().flat_map(|node| &node.mounts))
    }

    /// Returns the mounts that any node has.
    pub fn all_mounts(&self) -> impl Iterator<Item = &Mount> {
        self.mounts.iter().chain(self.nodes.iter().flat_map(|node| &node.mounts))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_add_to_the_file_and_stay_until_they_are_replaced() {
        let mount = |text: &str| SetupOptions { mount: vec![text.into()], ..SetupOptions::default() };
        let own = NodeSetup {
            mounts: vec![Mount::parse("/usr:/src", Path::new("")).unwrap()],
            ..NodeSetup::default()
        };
        let file = Setup { host_ports: vec![1], nodes: vec![NodeSetup::default(), own], ..Setup::default() };
        let mut setup = Setup::default();
        setup.update(Some(&file), &mount("/etc:/src/:ro")).unwrap();
        setup.update(None, &SetupOptions::default()).unwrap();
        assert_eq!([0, 1].map(|index| setup.host_path_map(index)), [["/src=/etc:ro"], ["/src=/usr"]]);
        assert_eq!(setup.host_ports, [1]);
        for text in ["/etc", "/etc:src", "/etc:/", "/etc:/a/../b", "/nowhere:/src", ":/src"] {
            assert!(format!("{:#}", setup.update(None, &mount(text)).unwrap_err()).contains(text));
        }
        setup.update(Some(&Setup::default()), &SetupOptions::default()).unwrap();
        assert_eq!(setup, Setup { nodes: vec![NodeSetup::default(); 2], ..Setup::default() });
    }
}
