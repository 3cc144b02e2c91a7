//! A machine with containerd and a kubelet, made of namespaces and connected to the switch of a local cluster.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use test_support::{debian, run, wait};

use crate::cluster::images::BUSYBOX;
use crate::cluster::support::local::Cluster;
use crate::cluster::support::{oci, tools};

pub const SERVER: &str = "10.200.0.11:6443";

/// Running machine. Its processes end when it is dropped.
pub struct Machine {
    pub name: String,
    dir: PathBuf,
    cgroup: String,
    /// The parent of its process 1, and that process.
    parent: Child,
    pid: String,
}

impl Machine {
    pub fn boot(cluster: &Cluster, number: u8) -> Machine {
        for (program, package) in
            [("containerd", "containerd"), ("iptables", "iptables"), ("conntrack", "conntrack")]
        {
            debian::installed(program, package);
        }
        debian::installed_file("/usr/lib/cni/loopback", "containernetworking-plugins");
        let name = format!("kubelet-{number}");
        let dir = cluster.scratch(&name);
        let cgroup = format!("{}-{name}", cluster.id());
        let mut command = Command::new("unshare");
        command.args([
            "--pid",
            "--kill-child",
            "--mount-proc",
            "--uts",
            "--net",
            "bash",
            "-c",
            include_str!("boot.sh"),
            "boot",
        ]);
        let mut parent =
            command.arg(&dir).args([&name, &cgroup]).stdout(Stdio::piped()).spawn().expect("unshare runs");
        let line = BufReader::new(parent.stdout.take().expect("a pipe")).lines().next();
        assert_eq!(line.and_then(Result::ok).as_deref(), Some("booted"));
        let pid =
            std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", parent.id())).expect("its child");
        let machine = Machine { name, dir, cgroup, parent, pid: pid.trim().to_owned() };
        machine.connect(cluster, number);
        wait::until("containerd listens", || {
            machine.command("ctr version").output().is_ok_and(|output| output.status.success())
        });
        for (image, name) in [
            (oci::busybox(), BUSYBOX),
            (oci::with_command(&["sleep", "99999"]), "docker.io/library/pause:e2e"),
        ] {
            image.write_archive(&machine.dir.join("image.tar"), name);
            machine.sh("ctr -n k8s.io images import image.tar");
        }
        machine
    }

    fn connect(&self, cluster: &Cluster, number: u8) {
        let switch = format!("{}-switch", cluster.id());
        let name = &self.name;
        let link =
            format!("-n {switch} link add {name} up master switch type veth peer eth0 netns {}", self.pid);
        run(Command::new(tools::iproute("ip")).args(link.split(' ')));
        self.sh(&format!(
            "ip link set lo up && ip link set eth0 up && ip address add 10.200.0.{}/24 dev eth0 && ip route add default via 10.200.0.1",
            50 + number
        ));
    }

    /// Runs the command of `trireme admin token create`, and then starts the agent with these further lines in its file.
    pub fn join(&self, cluster: &Cluster, options: &str) {
        let mut create = crate::cluster::support::local::program();
        create.args(["admin", "token", "create", "--role=node", "--kubeconfig"]).arg(cluster.kubeconfig());
        let output = create.output().expect("the program runs");
        std::fs::write(self.dir.join("FILE"), output.stdout).expect("a file");
        let advice =
            String::from_utf8_lossy(&output.stderr).replace(&format!("127.0.0.1:{}", cluster.port), SERVER);
        let join =
            advice.lines().find(|line| line.contains("kubeadm join")).unwrap_or_else(|| panic!("{advice}"));
        self.sh(&format!(
            "{join} --patches /etc/kubernetes/patches --ignore-preflight-errors=SystemVerification"
        ));
        let own = format!(
            "networkOnly: true\njoin: https://{SERVER}\ntokenFile: FILE\ncgroupParent: {}-agent",
            self.cgroup
        );
        self.sh(&format!("mkdir /etc/trireme && echo '{own}\n{options}' >/etc/trireme/agent.yaml"));
        self.start_agent();
    }

    pub fn start_agent(&self) {
        self.start(
            "agent",
            concat!(env!("CARGO_BIN_EXE_trireme"), " agent --config /etc/trireme/agent.yaml"),
        );
    }

    /// Starts kube-proxy with the permissions of its usual role.
    pub fn start_kube_proxy(&self, cluster: &Cluster) {
        let mut create = crate::cluster::support::local::program();
        create
            .args(["admin", "kubeconfig", "--user=system:kube-proxy", "--kubeconfig"])
            .arg(cluster.kubeconfig());
        let kubeconfig = run(&mut create).replace(&format!("127.0.0.1:{}", cluster.port), SERVER);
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
        let text = crate::cluster::support::local::text(&output);
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    fn command(&self, script: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.pid, "--mount", "--uts", "--net", "--pid", "sh", "-c"]);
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
        if Command::new("kill").args(["-KILL", &self.pid]).status().and_then(|_| self.parent.wait()).is_err()
        {
            eprintln!("{} has not stopped", self.name);
        }
        let remove = format!("find /sys/fs/cgroup -depth -type d -path '*/{}*' -delete", self.cgroup);
        if !Command::new("sh").args(["-c", &remove]).status().is_ok_and(|status| status.success()) {
            eprintln!("cgroups of {} are left", self.name);
        }
    }
}
