//! A machine that is made of namespaces and connected to the switch of a local cluster. It runs an agent, or a kubelet
//! with containerd.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::{debian, oci, run, wait};

pub const SERVER: &str = "10.200.0.11:6443";

/// Cluster of `trireme local up`.
#[derive(Clone)]
pub struct LocalCluster {
    pub program: PathBuf,
    /// Beginning of the names of its network namespaces and cgroups.
    pub id: String,
    pub kubeconfig: PathBuf,
    /// Port of the API on the host's loopback address.
    pub port: u16,
}

impl LocalCluster {
    /// Runs `trireme admin`. Returns standard output and standard error, with the server's address as machines reach it.
    pub fn admin(&self, arguments: &str) -> [String; 2] {
        let mut command = Command::new(&self.program);
        command.arg("admin").args(arguments.split(' ')).arg("--kubeconfig").arg(&self.kubeconfig);
        let output = command.output().expect("the program runs");
        let texts = [output.stdout, output.stderr]
            .map(|text| String::from_utf8_lossy(&text).replace(&format!("127.0.0.1:{}", self.port), SERVER));
        assert!(output.status.success(), "{command:?}: {}", texts.concat());
        texts
    }
}

/// Running machine. Its processes end when it is dropped.
pub struct Machine {
    pub name: String,
    pub address: String,
    pub dir: PathBuf,
    /// Name of the parent cgroup of its pods.
    pub cgroup: String,
    /// Its process 1, as the host numbers it.
    pub pid: u32,
    parent: Child,
    cluster: LocalCluster,
    search_path: String,
}

impl Machine {
    /// Boots a machine that is named like `dir`, which gets its files. `programs` precedes the PATH.
    pub fn boot(cluster: LocalCluster, dir: PathBuf, number: u8, programs: Option<&Path>) -> Machine {
        let name = dir.file_name().expect("a name").display().to_string();
        let cgroup = format!("{}-{name}", cluster.id);
        let first = programs.map(|dir| format!("{}:", dir.display())).unwrap_or_default();
        let search_path = format!("{first}{}", debian::search_path().display());
        let mut command = Command::new("unshare");
        command.args("--pid --kill-child --mount-proc --uts --net bash -c".split(' '));
        command.args([include_str!("boot.sh"), "boot"]).arg(&dir).args([&name, &cgroup]);
        let mut parent =
            command.env("PATH", &search_path).stdout(Stdio::piped()).spawn().expect("unshare runs");
        let line = BufReader::new(parent.stdout.take().expect("a pipe")).lines().next();
        assert_eq!(line.and_then(Result::ok).as_deref(), Some("booted"));
        let pid =
            std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", parent.id())).expect("its child");
        let (pid, address) = (pid.trim().parse().expect("one child"), format!("10.200.0.{}", 50 + number));
        let machine = Machine { name, address, dir, cgroup, pid, parent, cluster, search_path };
        machine.connect();
        machine
    }

    fn connect(&self) {
        let Machine { name, address, pid, cluster: LocalCluster { id, .. }, .. } = self;
        let link = format!("-n {id}-switch link add {name} up master switch type veth peer eth0 netns {pid}");
        run(Command::new(debian::program("ip", "iproute2")).args(link.split(' ')));
        self.sh(&format!(
            "ip link set lo up && ip link set eth0 up && ip address add {address}/24 dev eth0 && ip route add default via 10.200.0.1"
        ));
        // kubeadm and the kubelet look up the host name, and would wait for the name server for 30 s.
        self.sh(&format!("rm -f /etc/hosts && echo '127.0.0.1 localhost\n{address} {name}' >/etc/hosts"));
    }

    /// Starts containerd, with the image of its sandboxes.
    pub fn start_containerd(&self) {
        let loopback = debian::file("/usr/lib/cni/loopback", "containernetworking-plugins");
        self.sh(&format!("mkdir -p /opt/cni/bin && cp {} /opt/cni/bin/", loopback.display()));
        self.start("containerd", "containerd");
        wait::until("containerd listens", || self.try_sh("ctr version"));
        self.import(&oci::with_command(&["sleep", "99999"]), "docker.io/library/pause:e2e");
    }

    /// Imports an image into containerd.
    pub fn import(&self, image: &oci::Image, name: &str) {
        image.write_archive(&self.dir.join("image.tar"), name);
        self.sh("ctr -n k8s.io images import image.tar");
    }

    /// Runs the command of `trireme admin token create`, and then starts the agent with these further lines in its file.
    pub fn join_with_kubeadm(&self, options: &str) {
        let advice = self
            .configure_agent(&format!("networkOnly: true\ncgroupParent: {}-agent\n{options}", self.cgroup));
        let join =
            advice.lines().find(|line| line.contains("kubeadm join")).unwrap_or_else(|| panic!("{advice}"));
        self.sh(&format!(
            "{join} --patches /etc/kubernetes/patches --ignore-preflight-errors=SystemVerification"
        ));
        self.start_agent();
    }

    /// Writes `/etc/trireme/agent.yaml` with a new token and these further lines. Returns the advice about the token.
    pub fn configure_agent(&self, options: &str) -> String {
        let [token, advice] = self.cluster.admin("token create --role=node");
        std::fs::write(self.dir.join("FILE"), token).expect("a file");
        let file = format!("join: https://{SERVER}\ntokenFile: FILE\n{options}");
        self.sh(&format!("mkdir /etc/trireme && echo '{file}' >/etc/trireme/agent.yaml"));
        advice
    }

    pub fn start_agent(&self) {
        let program = self.cluster.program.display();
        self.start("agent", &format!("{program} agent --config /etc/trireme/agent.yaml"));
    }

    /// Starts kube-proxy with the permissions of its usual role.
    pub fn start_kube_proxy(&self) {
        let [kubeconfig, _] = self.cluster.admin("kubeconfig --user=system:kube-proxy");
        std::fs::write(self.dir.join("proxy.kubeconfig"), kubeconfig).expect("a file");
        self.start(
            "kube-proxy",
            "kube-proxy --kubeconfig proxy.kubeconfig --proxy-mode nftables --conntrack-max-per-core 0",
        );
    }

    /// Starts a service. Its process ID is in the file `NAME.pid`.
    pub fn start(&self, name: &str, command: &str) {
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.dir.join(format!("{name}.log")))
            .expect("a file");
        let mut command = self.command(&format!("{command} & echo $! >{name}.pid"));
        assert!(command.stdout(Stdio::null()).stderr(log).status().expect("nsenter runs").success());
    }

    /// Runs a script in the machine's directory, and returns its output.
    #[track_caller]
    pub fn sh(&self, script: &str) -> String {
        run(&mut self.command(script))
    }

    /// Like [`Machine::sh`]. The error is the output of a script that has failed.
    pub fn try_sh(&self, script: &str) -> Result<String, String> {
        let output = self.command(script).output().expect("nsenter runs");
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    fn command(&self, script: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.env("PATH", &self.search_path);
        command.args(["--target", &self.pid.to_string(), "--mount", "--uts", "--net", "--pid", "sh", "-c"]);
        command.arg(format!("cd {} && {{ {script}; }}", self.dir.display())).stdin(Stdio::null());
        command
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let tails =
                Command::new("sh").args(["-c", "tail -n 30 ./*.log >&2"]).current_dir(&self.dir).status();
            eprintln!("logs of {}: {tails:?}", self.name);
        }
        // `unshare` ends after process 1, which ends after all others.
        let killed = Command::new("kill").args(["-KILL", &self.pid.to_string()]).status();
        if killed.and_then(|_| self.parent.wait()).is_err() {
            eprintln!("{} has not stopped", self.name);
        }
        let remove = format!("find /sys/fs/cgroup -depth -type d -path '*/{}*' -delete", self.cgroup);
        if !Command::new("sh").args(["-c", &remove]).status().is_ok_and(|status| status.success()) {
            eprintln!("cgroups of {} are left", self.name);
        }
    }
}
