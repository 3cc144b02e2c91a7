//! Control planes on loopback: Trireme's servers, or the programs of Kubernetes (`kubernetes.rs`).

mod kubernetes;

use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::api::target::Target;
use crate::ports::free_address;

pub const START_TIMEOUT: Duration = Duration::from_secs(120);
pub const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A process that is killed when dropped.
pub struct Process(Child);

impl Process {
    pub fn id(&self) -> u32 {
        self.0.id()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have exited by itself.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

pub struct ControlPlane {
    pub target: Target,
    pub processes: Vec<Process>,
    pub kubeconfig: PathBuf,
    pub dir: tempfile::TempDir,
}

impl ControlPlane {
    /// Starts `count` servers, for which a node is unreachable after `grace_period` without a heartbeat.
    pub fn start(program: Option<PathBuf>, count: usize, grace_period: &str) -> Result<ControlPlane> {
        let (program, dir) = (crate::node::program(program)?, tempfile::tempdir()?);
        let kubeconfig = dir.path().join("0/admin.kubeconfig");
        let (mut processes, mut urls) = (Vec::new(), Vec::<String>::new());
        for number in 0..count {
            let (port, peer_port) = (free_address().port(), free_address().port());
            let mut command = Command::new(&program);
            command.args(["server", "--advertise-address=127.0.0.1", "--cluster-cidr=10.128.0.0/9"]);
            command.args([
                format!("--name=server-{number}"),
                format!("--node-monitor-grace-period={grace_period}"),
            ]);
            command
                .args([format!("--listen=127.0.0.1:{port}"), format!("--peer-listen=127.0.0.1:{peer_port}")]);
            command.arg("--data-dir").arg(dir.path().join(number.to_string()));
            command.arg("--member-record-dir").arg(dir.path().join(format!("members-{number}")));
            if let Some(first) = urls.first() {
                command.args(["--join", first, "--token", &join_token(&program, &kubeconfig)?]);
            }
            let socket = dir.path().join(format!("notify-{number}"));
            let notify = UnixDatagram::bind(&socket)?;
            notify.set_read_timeout(Some(START_TIMEOUT))?;
            let log = dir.path().join(format!("server-{number}.log"));
            processes.push(spawn(command.env("NOTIFY_SOCKET", &socket), &log)?);
            notify.recv(&mut [0; 256]).with_context(|| std::fs::read_to_string(&log).unwrap_or_default())?;
            // The server writes it in the background.
            let began = Instant::now();
            while !kubeconfig.exists() && began.elapsed() < START_TIMEOUT {
                std::thread::sleep(POLL_INTERVAL);
            }
            urls.push(format!("https://127.0.0.1:{port}"));
        }
        Ok(ControlPlane {
            target: Target::from_kubeconfig(&kubeconfig, &urls, false)?,
            processes,
            kubeconfig,
            dir,
        })
    }

    pub fn pids(&self) -> Vec<u32> {
        self.processes.iter().map(Process::id).collect()
    }
}

pub fn spawn(command: &mut Command, log: &Path) -> Result<Process> {
    let log = std::fs::File::create(log)?;
    let child = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn();
    Ok(Process(child.with_context(|| command.get_program().display().to_string())?))
}

fn join_token(program: &Path, kubeconfig: &Path) -> Result<String> {
    let arguments = ["admin", "token", "create", "--role", "server"];
    let output = Command::new(program).args(arguments).env("KUBECONFIG", kubeconfig).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}
