//! The parts of a local cluster that belong to a project: published ports, mounts, labels, registries and manifests.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, Result, ensure};
use base::Secret;
use serde::{Deserialize, Serialize};

use crate::balancer::PortMapping;

#[derive(Clone, Debug, Default, Serialize, Deserialize, PartialEq, Eq)]
#[serde(default)]
pub struct Setup {
    pub published: Vec<PortMapping>,
    /// Ports of the host's loopback address that the cluster may reach.
    pub host_ports: Vec<u16>,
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
pub struct NodeSetup {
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
    /// Let pods reach a port of the host's loopback address as host.trireme.internal (repeatable). Replaces those of
    /// earlier runs; an empty value removes them.
    #[arg(long, value_name = "PORT", value_delimiter = ',')]
    allow_host_port: Vec<String>,
}

impl Mount {
    /// Parses `HOST:NODE[:ro]`. A relative path of the host begins at `base`.
    pub fn parse(text: &str, base: &Path) -> Result<Mount> {
        let paths = text.strip_suffix(":ro").or(text.strip_suffix(":rw")).unwrap_or(text);
        let (host, node) = paths.rsplit_once(':').context("it must be HOST:NODE or HOST:NODE:ro")?;
        ensure!(node.starts_with('/') || !host.contains(':'), "the option {node:?} is not ro or rw");
        Mount::new(&existing_path(host, base)?, node, text.ends_with(":ro"))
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
    ensure!(!text.is_empty(), "the path is empty");
    let path = match text.strip_prefix("~/") {
        Some(rest) => host::caller::home()?.join(rest),
        None => base.join(text),
    };
    path.canonicalize().with_context(|| format!("open {}", path.display()))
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
        let keeps = |values: &[String]| of_file.is_some() || values.is_empty();
        let is_replaced = |old: &PortMapping| published.iter().any(|new| new.host_port == old.host_port);
        self.published.retain(|old| keeps(&given.publish) && !is_replaced(old));
        self.mounts.retain(|_| keeps(&given.mount));
        self.host_ports.retain(|_| keeps(&given.allow_host_port));
        self.published.extend(published);
        self.mounts.extend(mounts);
        self.host_ports.extend(host_ports);
        Ok(())
    }

    /// Returns the mounts of the node with this index as entries of the agent's `hostPathMap`. Its own replace those of all.
    pub fn host_path_map(&self, index: usize) -> Vec<String> {
        let own = self.nodes.get(index).into_iter().flat_map(|node| &node.mounts);
        let by_path: BTreeMap<_, _> =
            self.mounts.iter().chain(own).map(|mount| (&mount.node, mount)).collect();
        let entry = |Mount { host, node, is_read_only }: &Mount| {
            format!("{}={}{}", node.display(), host.display(), if *is_read_only { ":ro" } else { "" })
        };
        by_path.into_values().map(entry).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_add_to_the_file_and_stay_until_they_are_replaced() {
        let mount = |text: &str| SetupOptions { mount: vec![text.into()], ..SetupOptions::default() };
        let own =
            NodeSetup { mounts: vec![Mount::parse("/usr:/src", Path::new("")).unwrap()], labels: [].into() };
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
