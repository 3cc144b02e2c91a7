//! A cluster of `trireme local up`, seen through its files, which are the same in release 0.2. Stops and starts its daemons.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::net::IpAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

use anyhow::{Context, Result, anyhow};
use parking_lot::Mutex;
use rustix::process::Signal;
use serde::Deserialize;

use crate::api::Api;
use crate::clock::{Background, Clock};
use crate::fault::is_server;
use crate::processes::Process;
use crate::programs;
use crate::report::Journal;
use crate::schedule::Hosts;

/// Name of the network namespace with the bridge between the hosts.
pub const SWITCH: &str = "switch";
/// Seconds after which a daemon that has exited is started again, as by its systemd unit.
const RESTART_DELAY: f64 = 1.0;

/// Part of `cluster.json`.
#[derive(Clone, Deserialize)]
struct Settings {
    id: String,
    servers: u8,
    nodes: u8,
    #[serde(default)]
    node_names: Vec<String>,
    #[serde(default)]
    ip_family: String,
    #[serde(default)]
    server_arguments: Vec<String>,
    #[serde(default)]
    agent_arguments: Vec<String>,
}

/// Program and additional environment of the daemons.
#[derive(Clone, Debug)]
pub struct Program {
    pub path: PathBuf,
    pub environment: Vec<(String, OsString)>,
}

impl Program {
    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.path);
        command.envs(self.environment.iter().cloned());
        command
    }
}

/// Handle of a local cluster. Clones share its state.
#[derive(Clone)]
pub struct LocalCluster {
    /// Data directory.
    pub root: PathBuf,
    pub hosts: Hosts,
    /// Client that connects from the switch, to any server.
    pub api: Api,
    /// Program with which daemons are started.
    pub program: Arc<Mutex<Program>>,
    /// Further options of single hosts, for the next start of their daemons.
    pub arguments: Arc<Mutex<BTreeMap<String, Vec<String>>>>,
    settings: Settings,
    /// Hosts whose daemon a fault has stopped. Locked while a daemon is started.
    stopped: Arc<Mutex<BTreeSet<String>>>,
}

impl LocalCluster {
    /// Opens the running cluster in the data directory `root`.
    pub fn open(root: &Path, program: Program) -> Result<LocalCluster> {
        let path = root.join("cluster.json");
        let bytes = std::fs::read(&path).with_context(|| format!("read {}", path.display()))?;
        let settings: Settings =
            serde_json::from_slice(&bytes).with_context(|| format!("parse {}", path.display()))?;
        let hosts = Hosts::numbered(settings.servers, settings.nodes).with_node_names(&settings.node_names);
        let api = settings.connect(root, &hosts)?;
        let program = Arc::new(Mutex::new(program));
        let (arguments, stopped) = Default::default();
        Ok(LocalCluster { root: root.to_owned(), hosts, api, program, arguments, settings, stopped })
    }

    /// Returns a client with a connection of its own.
    pub fn connect(&self) -> Result<Api> {
        self.settings.connect(&self.root, &self.hosts)
    }

    /// Returns the data directory of a host.
    pub fn dir(&self, host: &str) -> PathBuf {
        self.root.join(host)
    }

    /// Returns the configuration file of a host's daemon.
    pub fn config(&self, host: &str) -> PathBuf {
        self.root.join(format!("run/{host}.yaml"))
    }

    pub fn log(&self, host: &str) -> PathBuf {
        self.root.join(format!("log/{host}.log"))
    }

    /// Returns the network namespace of a host, or of [`SWITCH`].
    pub fn netns(&self, host: &str) -> PathBuf {
        self.settings.netns(host)
    }

    /// Returns the parent of a node's cgroups.
    pub fn cgroup(&self, node: &str) -> String {
        format!("trireme-{}/{node}", self.settings.id)
    }

    /// Returns the interface of the switch that leads to a host.
    pub fn link(&self, host: &str) -> String {
        self.settings.link(host)
    }

    pub fn address(&self, host: &str) -> IpAddr {
        self.settings.address(host)
    }

    /// Runs a program in the network namespace of a host or the switch, and returns its output.
    pub fn run(&self, host: &str, program: &str, arguments: &[&str]) -> Result<String> {
        programs::output(programs::in_namespace(&self.netns(host), program)?.args(arguments))
    }

    /// Returns the server or agent of a host, if it runs.
    pub fn daemon(&self, host: &str) -> Option<Process> {
        let process: Process = serde_json::from_slice(&std::fs::read(self.record(host)).ok()?).ok()?;
        process.is_running().then_some(process)
    }

    /// Sends a signal to a host's daemon, which then stays stopped until [`LocalCluster::start`].
    pub fn stop(&self, host: &str, signal: Signal) -> Result<Option<Process>> {
        self.stopped.lock().insert(host.to_owned());
        self.daemon(host).map(|daemon| daemon.signal(signal).map(|()| daemon)).transpose()
    }

    /// Starts a host's daemon unless it runs. One that has not exited yet is started by [`LocalCluster::supervise`].
    pub fn start(&self, host: &str) -> Result<()> {
        let mut stopped = self.stopped.lock();
        stopped.remove(host);
        if self.daemon(host).is_some() { Ok(()) } else { self.spawn(host) }
    }

    /// Starts daemons that exit by themselves again, as systemd does, and records that.
    pub fn supervise(&self, journal: &Journal, clock: Clock) -> Background<()> {
        let cluster = self.clone();
        let journal = journal.clone();
        Background::start(move |stop| {
            while stop.pause(RESTART_DELAY) {
                for host in cluster.hosts.all() {
                    let stopped = cluster.stopped.lock();
                    if !stopped.contains(&host) && cluster.daemon(&host).is_none() {
                        let outcome = cluster
                            .spawn(&host)
                            .map_or_else(|e| format!("{e:#}"), |()| "started again".into());
                        journal.event(clock.now(), format!("{host} has exited: {outcome}"));
                    }
                }
            }
        })
    }

    fn record(&self, host: &str) -> PathBuf {
        self.root.join(format!("run/{host}.json"))
    }

    fn spawn(&self, host: &str) -> Result<()> {
        let (program, log) = (self.program.lock().clone(), self.log(host));
        let log = std::fs::File::options()
            .append(true)
            .open(&log)
            .with_context(|| format!("open {}", log.display()))?;
        let mut command = programs::in_namespace(&self.netns(host), &program.path)?;
        let config = format!("--config={}", self.config(host).display());
        match is_server(host) {
            true => command.args(["server", &config]).args(&self.settings.server_arguments),
            // Nodes reach every registry through the image gateway.
            false => command
                .args(["agent", &config])
                .args(&self.settings.agent_arguments)
                .envs([("NO_PROXY", ""), ("no_proxy", "")]),
        };
        command.args(self.arguments.lock().get(host).into_iter().flatten());
        command.envs(program.environment).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        // Pods with the host's network share the UTS namespace of their node, which must not be that of this machine.
        let hostname = (!is_server(host)).then(|| host.to_owned());
        // SAFETY: these system calls are safe between fork and exec, where the process has one thread.
        unsafe {
            command.pre_exec(move || {
                if let Some(hostname) = &hostname {
                    rustix::thread::unshare_unsafe(rustix::thread::UnshareFlags::NEWUTS)?;
                    rustix::system::sethostname(hostname.as_bytes())?;
                }
                Ok(rustix::process::setsid().map(drop)?)
            })
        };
        let mut child = command.spawn().with_context(|| format!("start {host}"))?;
        let process = Process::of(child.id() as i32).with_context(|| format!("{host} has exited at once"))?;
        std::thread::spawn(move || child.wait());
        Ok(std::fs::write(self.record(host), serde_json::to_vec(&process)?)?)
    }
}

impl Settings {
    fn netns(&self, host: &str) -> PathBuf {
        format!("/run/netns/trireme-{}-{host}", self.id).into()
    }

    fn link(&self, host: &str) -> String {
        let index = self.node_names.iter().position(|name| name == host);
        index.map_or_else(|| host.to_owned(), |index| format!("node-{}", index + 1))
    }

    fn address(&self, host: &str) -> IpAddr {
        let number: u8 =
            self.link(host).rsplit('-').next().and_then(|number| number.parse().ok()).unwrap_or(0);
        let last = number + if is_server(host) { 10 } else { 100 };
        let address = if self.ip_family == "ipv6" {
            format!("fd00:10:200::{last}")
        } else {
            format!("10.200.0.{last}")
        };
        address.parse().expect("an address")
    }

    fn connect(&self, root: &Path, hosts: &Hosts) -> Result<Api> {
        let url =
            |server: &String| format!("https://{}", std::net::SocketAddr::new(self.address(server), 6443));
        let urls: Vec<String> = hosts.servers.iter().map(url).collect();
        let keys: Vec<PathBuf> = hosts.servers.iter().map(|server| root.join(server).join("pki")).collect();
        Api::new(Some(programs::open(&self.netns(SWITCH))?), move || {
            let pki = keys
                .iter()
                .find_map(|dir| pki::Pki::load(dir).ok())
                .ok_or_else(|| anyhow!("no server has keys"))?;
            let admin = pki.issue_client("kubernetes-admin", &["system:masters"])?;
            let identity = Some((admin.cert_pem, admin.key_pem));
            Ok(client::Endpoints {
                urls: urls.clone(),
                ca_pem: pki.ca_pem(),
                identity,
                token: None,
                ..Default::default()
            })
        })
    }
}
