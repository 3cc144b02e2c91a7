//! A machine with an agent or a kubelet. One cgroup counts the CPU time of all its processes, also of those that have ended.

use std::collections::BTreeMap;
use std::fs::read_to_string;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result};
use test_support::machine::{LocalCluster, Machine};

use super::{REGISTRY, UPSTREAM_DNS};
use crate::measure::proportional;
use crate::node::cluster::command_line;

/// Settings that the agent and the kubelet share. Logs are not rotated, because a request reads only the last file.
const SETTINGS: &str = "maxPods: 1100";
const LOG_SIZE: &str = "containerLogMaxSize: 1Gi";

pub struct Node {
    /// Title of its columns.
    pub side: &'static str,
    pub machine: Machine,
    cgroup: PathBuf,
}

impl Node {
    fn boot(
        cluster: &LocalCluster,
        dir: &Path,
        side: &'static str,
        number: u8,
        programs: Option<&Path>,
    ) -> Result<Node> {
        let machine = Machine::boot(cluster.clone(), dir.join(side.to_lowercase()), number, programs);
        let version_1 = Path::new("/sys/fs/cgroup/cpuacct");
        let cgroup =
            if version_1.exists() { version_1 } else { Path::new("/sys/fs/cgroup") }.join(&machine.cgroup);
        std::fs::create_dir(cgroup.join("daemons"))?;
        Ok(Node { side, machine, cgroup })
    }

    pub fn with_agent(
        cluster: &LocalCluster,
        dir: &Path,
        side: &'static str,
        number: u8,
        program: &Path,
    ) -> Result<Node> {
        let node = Node::boot(cluster, dir, side, number, None)?;
        let machine = &node.machine;
        // Without a copy, the agent would share its pages with the server, which lowers its PSS.
        std::fs::copy(program, machine.dir.join("trireme")).with_context(|| program.display().to_string())?;
        machine.configure_agent(&format!(
            "{SETTINGS}\ncgroupParent: {}\ninsecureRegistries: [{REGISTRY}]\nupstreamDns: [{UPSTREAM_DNS}]\n\
             images: {{imageGcHighThreshold: 100}}\nmachine: {{{LOG_SIZE}, evictionHard: [nodefs.available<100Mi]}}",
            machine.cgroup
        ));
        let enter = format!("echo 0 >{}/daemons/cgroup.procs", node.cgroup.display());
        machine.start("agent", &format!("{enter}; ./trireme agent --config /etc/trireme/agent.yaml"));
        Ok(node)
    }

    /// Joins with kubeadm. The agent that provides the pod network stays outside of the cgroup.
    pub fn with_kubelet(cluster: &LocalCluster, dir: &Path, programs: &Path) -> Result<Node> {
        let node = Node::boot(cluster, dir, "kubelet", 3, Some(programs))?;
        let (machine, hosts) = (&node.machine, format!("/etc/containerd/certs.d/{REGISTRY}"));
        print!("{}", machine.sh("kubelet --version && containerd --version && runc --version | head -n 1"));
        machine.sh(&format!(
            "mkdir -p {hosts} && echo 'server = \"http://{REGISTRY}\"' >{hosts}/hosts.toml && \
             echo '{SETTINGS}\n{LOG_SIZE}' >>/etc/kubernetes/patches/kubeletconfiguration+merge.yaml"
        ));
        machine.start_containerd();
        machine.join_with_kubeadm("");
        let enter = format!("echo $pid >{}/daemons/cgroup.procs", node.cgroup.display());
        machine.sh(&format!("pids=$(pidof kubelet containerd) && for pid in $pids; do {enter}; done"));
        Ok(node)
    }

    /// Returns the processes of the node, each with its cgroup.
    fn processes(&self) -> Vec<(u32, PathBuf)> {
        let (mut found, mut cgroups) = (Vec::new(), vec![self.cgroup.clone()]);
        // Cgroups and processes may end meanwhile.
        while let Some(cgroup) = cgroups.pop() {
            let entries = std::fs::read_dir(&cgroup).into_iter().flatten().flatten();
            cgroups.extend(entries.filter(|e| e.file_type().is_ok_and(|t| t.is_dir())).map(|e| e.path()));
            let pids = read_to_string(cgroup.join("cgroup.procs")).unwrap_or_default();
            found.extend(pids.lines().filter_map(|pid| Some((pid.parse().ok()?, cgroup.clone()))));
        }
        found
    }

    /// Returns the cgroup and the shell of each container whose web server runs. A server's own processes come and go.
    pub fn containers(&self) -> BTreeMap<PathBuf, u32> {
        let processes = self.processes();
        let [servers, mut shells] = ["busybox\0httpd", "sh\0-c\0trap"].map(|command| {
            let found = processes.iter().filter(|(pid, _)| command_line(*pid).starts_with(command));
            BTreeMap::from_iter(found.map(|(pid, cgroup)| (cgroup.clone(), *pid)))
        });
        shells.retain(|cgroup, _| servers.contains_key(cgroup));
        shells
    }

    /// Returns the PSS of all processes outside of those containers, in bytes.
    pub fn memory(&self) -> f64 {
        let containers = self.containers();
        let daemons = self.processes().into_iter().filter(|(_, cgroup)| !containers.contains_key(cgroup));
        daemons.filter_map(|(pid, _)| proportional(pid).ok()).sum::<u64>() as f64
    }

    /// Returns the CPU time of the node, and of those cgroups that still exist.
    fn usage(&self, cgroups: impl Iterator<Item = PathBuf>) -> Result<(f64, BTreeMap<PathBuf, f64>)> {
        // Reading 1,000 cgroups takes a while. The midpoint belongs to the same moment as their average.
        let before = cpu_seconds(&self.cgroup)?;
        let parts =
            cgroups.filter_map(|cgroup| cpu_seconds(&cgroup).ok().map(|used| (cgroup, used))).collect();
        Ok((before.midpoint(cpu_seconds(&self.cgroup)?), parts))
    }

    pub fn last_logs(&self) -> String {
        let logs = self.machine.try_sh("tail -n 10 ./*.log").unwrap_or_else(|error| error);
        format!("the turn of {} failed. Its logs end with:\n{logs}", self.side)
    }
}

/// Measures elapsed time, and the CPU time of a node without the containers that run from start to end. Both are in seconds.
pub struct Meter<'a> {
    node: &'a Node,
    containers: BTreeMap<PathBuf, f64>,
    total: f64,
    begun: Instant,
}

impl<'a> Meter<'a> {
    pub fn start(node: &'a Node) -> Result<Meter<'a>> {
        let (total, containers) = node.usage(node.containers().into_keys())?;
        Ok(Meter { node, containers, total, begun: Instant::now() })
    }

    pub fn elapsed(&self) -> f64 {
        self.begun.elapsed().as_secs_f64()
    }

    pub fn cpu(&self) -> Result<f64> {
        let (total, containers) = self.node.usage(self.containers.keys().cloned())?;
        let used = containers.iter().map(|(cgroup, seconds)| seconds - self.containers[cgroup]);
        Ok(total - self.total - used.sum::<f64>())
    }
}

fn cpu_seconds(cgroup: &Path) -> Result<f64> {
    if let Ok(nanoseconds) = read_to_string(cgroup.join("cpuacct.usage")) {
        return Ok(nanoseconds.trim().parse::<f64>()? / 1e9);
    }
    let stat = read_to_string(cgroup.join("cpu.stat"))?;
    let microseconds = stat.lines().find_map(|line| line.strip_prefix("usage_usec ")).context("cpu.stat")?;
    Ok(microseconds.parse::<f64>()? / 1e6)
}
