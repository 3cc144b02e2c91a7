//! Options of `trireme local up`, from flags and from a cluster file.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use api::formats::settings::switch;

use super::{cluster_file, output};
use crate::local_cluster::layout::{IpFamily, NODES_MAX, SERVERS_MAX};
use crate::local_cluster::listen::Listen;
use crate::local_cluster::server_options::ServerOptions;
use crate::local_cluster::setup::{Setup, SetupOptions};
use host::data_dir;

/// Options of `trireme local up`.
#[derive(clap::Args, Debug, Default)]
pub struct Options {
    #[command(flatten)]
    pub(super) selection: data_dir::Selection,
    /// File that describes the cluster, in Trireme's format or in kind's. Options override its values, and add to its lists.
    #[arg(long, value_name = "FILE")]
    pub(super) config: Option<PathBuf>,
    /// The setup in that file.
    #[arg(skip)]
    pub(super) setup_of_file: Option<Setup>,
    /// Keep running: restart processes of the cluster that exit, and stop the cluster at SIGTERM or Ctrl-C.
    #[arg(long)]
    pub(super) foreground: bool,
    /// Only restart missing processes, and keep the current context. `--foreground` runs this.
    #[arg(long, hide = true, conflicts_with = "foreground")]
    pub(super) repair: bool,
    /// Number of API servers, each a Raft member (1 to 9) [default: 3].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=i64::from(SERVERS_MAX)))]
    pub(super) servers: Option<u8>,
    /// Number of nodes that run pods (0 to 100). A smaller number than before removes the last nodes [default: 2].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(0..=i64::from(NODES_MAX)))]
    pub(super) nodes: Option<u8>,
    /// Remove nodes even if they have local volumes, whose data is lost.
    #[arg(long, requires = "nodes")]
    pub(super) delete_volumes: bool,
    /// Port of the API on the host's loopback address; 0 selects a free one [default: 6443, or a free one if that is in use
    /// or the cluster has a --name].
    #[arg(long, value_name = "PORT")]
    pub(super) port: Option<u16>,
    #[command(flatten)]
    pub(super) listen: Listen,
    /// Address families of a new cluster [default: ipv4].
    #[arg(long, value_name = "FAMILY")]
    pub(super) ip_family: Option<IpFamily>,
    /// Let pods connect to outside networks, as programs of the user do; `=false` isolates them [default: true].
    #[arg(long, env = "TRIREME_EGRESS", value_name = "BOOL", value_parser = switch, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(super) egress: Option<bool>,
    #[command(flatten)]
    pub(super) setup: SetupOptions,
    /// Connect the host to the cluster's network, so that it reaches load balancers and node ports; `=false` disconnects it.
    #[arg(long, value_name = "BOOL", value_parser = switch, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(super) connect_host: Option<bool>,
    /// Registry to access over HTTP, without TLS (repeatable).
    #[arg(long, value_name = "HOST:PORT")]
    pub(super) insecure_registry: Vec<String>,
    /// Run an image registry on 127.0.0.1 for Tilt and Skaffold, open to you and root; `=false` stops it.
    #[arg(long, value_name = "BOOL", value_parser = switch, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(super) registry: Option<bool>,
    /// OCI runtime, such as runsc, for pods whose RuntimeClass has the handler NAME (repeatable). Replaces the handlers
    /// of earlier runs; an empty value removes them.
    #[arg(long, value_name = "NAME=PROGRAM[,ARG...]")]
    pub(super) runtime_handler: Vec<String>,
    #[command(flatten)]
    pub(super) server_options: ServerOptions,
    /// Option for every `trireme server`, such as --server-arg=--console=false (repeatable). Replaces those of earlier runs; an
    /// empty value removes them.
    #[arg(long, value_name = "OPTION")]
    pub(super) server_arg: Vec<String>,
    /// The same for every `trireme agent`.
    #[arg(long, value_name = "OPTION")]
    pub(super) agent_arg: Vec<String>,
    #[command(flatten)]
    pub(super) output: output::OutputOptions,
}

impl Options {
    /// Takes the options that are not given from the file of `--config`. Returns its images.
    pub(super) fn read_file(&mut self) -> Result<Vec<String>> {
        let Some(path) = &self.config else { return Ok(Vec::new()) };
        // A child process reads it again.
        ensure!(path.is_file() || !self.foreground, "with --foreground, --config must name a regular file");
        let mut file = cluster_file::read(path)?;
        cluster_file::kind::name_nodes(&mut file, self.selection.name.as_deref())?;
        if !file.ignored.is_empty() && !self.foreground {
            eprintln!(
                "These fields of {} have no effect:\n  {}\n",
                path.display(),
                file.ignored.join("\n  ")
            );
        }
        if self.selection.given()?.is_none() {
            self.selection.name = file.name;
        }
        self.servers = self.servers.or(file.servers);
        self.nodes = self.nodes.or(file.nodes);
        self.port = self.port.or(file.port);
        let (listen_address, http_port, https_port) = (file.listen_address, file.http_port, file.https_port);
        self.listen = self.listen.or(Listen { listen_address, http_port, https_port });
        self.ip_family = self.ip_family.or(file.ip_family);
        self.egress = self.egress.or(file.egress);
        self.registry = self.registry.or(file.registry);
        self.insecure_registry.extend(file.insecure_registries);
        self.server_options.tls_san.extend(file.tls_san);
        for (given, of_file) in
            [(&mut self.server_arg, file.server_args), (&mut self.agent_arg, file.agent_args)]
        {
            let is_replaced =
                |old: &String| given.iter().any(|new| new.split('=').next() == old.split('=').next());
            let kept = Vec::from_iter(of_file.into_iter().filter(|old| !is_replaced(old)));
            // The empty value removes those of earlier runs.
            given.splice(..0, kept.into_iter().chain([String::new()]));
        }
        let is_named = self.selection.given()?.is_some();
        let unnamed_file = std::fs::canonicalize(path).ok().filter(|path| path.is_file() && !is_named);
        self.setup_of_file = Some(Setup { unnamed_file, ..file.setup });
        Ok(file.images)
    }
}
