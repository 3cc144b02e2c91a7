//! Cluster under test, and the processes and directories of the measured node.

use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, anyhow, bail, ensure};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde_json::Value;

use super::Args;
use crate::connection::target::Target;

/// Name of the measured node, as assigned by `trireme local up`.
const NODE: &str = "node-1";

/// Cluster with the measured node. Removed when dropped if it was started by this program.
pub struct NodeCluster {
    pub target: Target,
    /// Local processes and directories of the node, if the cluster was started by `trireme local up`.
    pub local_node: Option<LocalNode>,
    _own: Option<OwnedCluster>,
}

impl NodeCluster {
    /// Uses the cluster of `--kubeconfig`, or starts a new one.
    pub fn open(args: &Args, program: &Path) -> Result<NodeCluster> {
        let own = if args.kubeconfig.is_none() {
            Some(OwnedCluster::up(args, program, "--nodes=1")?)
        } else {
            None
        };
        let kubeconfig = match (&args.kubeconfig, &own) {
            (Some(given), _) => given.clone(),
            (None, Some(own)) => own.dir.path().join("admin.kubeconfig"),
            (None, None) => bail!("no cluster"),
        };
        let target = Target::from_kubeconfig(&kubeconfig, &[])?;
        let dir = kubeconfig.parent().unwrap_or(Path::new(".")).canonicalize()?;
        let local_node =
            if dir.join("cluster.json").exists() { Some(LocalNode::in_dir(&dir)?) } else { None };
        Ok(NodeCluster { target, local_node, _own: own })
    }
}

/// Cluster started by this program. Removed when dropped.
pub struct OwnedCluster {
    program: PathBuf,
    pub dir: tempfile::TempDir,
    pub port: u16,
}

impl OwnedCluster {
    /// Runs `trireme local up` with these further options.
    pub fn up(args: &Args, program: &Path, options: &str) -> Result<OwnedCluster> {
        let dir = tempfile::tempdir_in(&args.dir).with_context(|| args.dir.display().to_string())?;
        let port = test_support::ports::free_address().port();
        let own = OwnedCluster { program: program.to_owned(), dir, port };
        let line = format!("local up --servers={} --port={port} {options}", args.servers);
        let begun = std::time::Instant::now();
        own.trireme(&Vec::from_iter(line.split(' ')))?;
        println!("{line}: {:.1} s", begun.elapsed().as_secs_f64());
        Ok(own)
    }

    fn trireme(&self, arguments: &[&str]) -> Result<()> {
        let mut command = Command::new(&self.program);
        command.env("TRIREME_CACHE_DIR", self.dir.path().join("run")).env("TRIREME_EGRESS", "false");
        command.args(arguments).arg("--data-dir").arg(self.dir.path()).stdin(Stdio::null());
        let output = command.output().with_context(|| self.program.display().to_string())?;
        ensure!(
            output.status.success(),
            "trireme {}: {}{}",
            arguments.join(" "),
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(())
    }
}

impl Drop for OwnedCluster {
    fn drop(&mut self) {
        if let Err(error) = self.trireme(&["local", "down", "--purge"]) {
            eprintln!("{error:#}");
        }
    }
}

/// Processes and directories of a node of `trireme local up`.
pub struct LocalNode {
    /// Process id of the agent.
    pub agent: u32,
    /// Data directory of the node.
    pub dir: PathBuf,
    /// Part of the path of the node's cgroups.
    pub cgroup: String,
}

impl LocalNode {
    fn in_dir(dir: &Path) -> Result<LocalNode> {
        let read = |name: &str| -> Result<Value> {
            let path = dir.join(name);
            let bytes = std::fs::read(&path).with_context(|| path.display().to_string())?;
            Ok(serde_json::from_slice(&bytes)?)
        };
        let agent =
            read(&format!("run/{NODE}.json"))?["pid"].as_u64().context("process record without a pid")?;
        let cluster = read("cluster.json")?;
        let id = cluster["id"].as_str().context("cluster.json without an id")?;
        Ok(LocalNode {
            agent: u32::try_from(agent)?,
            dir: dir.join(NODE),
            cgroup: format!("/trireme-{id}/{NODE}/"),
        })
    }

    /// Process ids of the node's shims. The working directory of a shim is that of its sandbox.
    pub fn shims(&self) -> Result<Vec<u32>> {
        let sandboxes = self.dir.join("runtime/sandboxes");
        let works_there = |pid: &u32| {
            let about = |file: &str| Path::new("/proc").join(pid.to_string()).join(file);
            let name = std::fs::read_to_string(about("comm")).unwrap_or_default();
            name.trim_end() == "trireme-shim"
                && std::fs::read_link(about("cwd")).is_ok_and(|dir| dir.starts_with(&sandboxes))
        };
        Ok(processes()?.into_iter().filter(works_there).collect())
    }
}

/// Ids of all processes on this machine.
pub fn processes() -> Result<Vec<u32>> {
    let mut pids = Vec::new();
    for entry in std::fs::read_dir("/proc")? {
        pids.extend(entry?.file_name().to_str().and_then(|name| name.parse::<u32>().ok()));
    }
    Ok(pids)
}

/// Command line of a process, with a zero byte after each argument. Empty if the process has exited.
pub fn command_line(pid: u32) -> String {
    let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    String::from_utf8_lossy(&line).into_owned()
}

/// Runs `work` in the network namespace of a process.
pub fn in_network_of<T: Send>(pid: u32, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    let namespace = std::fs::File::open(format!("/proc/{pid}/ns/net")).context("the process has exited")?;
    let enter = || Ok(move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?);
    std::thread::scope(|scope| scope.spawn(|| enter().and_then(|()| work())).join())
        .map_err(|_| anyhow!("a thread panicked"))?
}
