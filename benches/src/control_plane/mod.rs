//! Control planes on loopback: Trireme's servers, or the programs of Kubernetes (`kubernetes.rs`).

mod audit;
mod kubernetes;

use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};

pub use self::audit::AuditLevel;
use crate::connection::target::Target;
use test_support::ports::free_address;

pub const START_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for the start of a server, which may have to load millions of objects.
const LOAD_TIMEOUT: Duration = Duration::from_secs(900);
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
pub const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A process that is killed when dropped.
pub struct Process(Child);

impl Process {
    pub fn id(&self) -> u32 {
        self.0.id()
    }

    /// Returns true if the process has not exited.
    pub fn is_running(&mut self) -> bool {
        matches!(self.0.try_wait(), Ok(None))
    }
}

impl From<Child> for Process {
    fn from(child: Child) -> Self {
        Self(child)
    }
}

/// Sends SIGTERM to the processes, and waits for their exit. A program that is instrumented for profile-guided optimisation
/// writes its counters then.
pub fn terminate(processes: &mut [Process]) {
    for process in processes.iter_mut() {
        if process.is_running() {
            // It may have exited meanwhile.
            _ = kill_process(Pid::from_child(&process.0), Signal::TERM);
        }
    }
    let began = Instant::now();
    while processes.iter_mut().any(Process::is_running) {
        if began.elapsed() > STOP_TIMEOUT {
            return eprintln!("a process has not exited {STOP_TIMEOUT:?} after SIGTERM, and is killed");
        }
        std::thread::sleep(POLL_INTERVAL);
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
    /// Starts more of Trireme's servers.
    launcher: Option<Launcher>,
}

impl Drop for ControlPlane {
    fn drop(&mut self) {
        if self.launcher.is_some() {
            terminate(&mut self.processes);
        }
    }
}

/// Starts Trireme's servers.
struct Launcher {
    program: PathBuf,
    /// Arguments of all servers.
    options: Vec<String>,
    audit: AuditLevel,
    dir: PathBuf,
    /// Ports of the API and of the store of each server.
    ports: Vec<(u16, u16)>,
}

impl Launcher {
    fn kubeconfig(&self) -> PathBuf {
        self.dir.join("0/admin.kubeconfig")
    }

    fn urls(&self) -> Vec<String> {
        self.ports.iter().map(|(port, _)| format!("https://127.0.0.1:{port}")).collect()
    }

    /// Starts a server, and waits until it is ready. A new one joins the first.
    fn start(&mut self, number: usize) -> Result<Process> {
        let mut command = Command::new(&self.program);
        command.args(["server", "--advertise-address=127.0.0.1", "--cluster-cidr=10.128.0.0/9"]);
        command.arg(format!("--name=server-{number}")).args(&self.options);
        command.args(self.audit.options(&self.dir, number)?);
        if number == self.ports.len() {
            if let Some(first) = self.urls().first() {
                command.args(["--join", first, "--token", &join_token(&self.program, &self.kubeconfig())?]);
            }
            self.ports.push((free_address().port(), free_address().port()));
        }
        let (port, peer_port) = self.ports[number];
        command.args([format!("--listen=127.0.0.1:{port}"), format!("--peer-listen=127.0.0.1:{peer_port}")]);
        command.arg("--data-dir").arg(self.dir.join(number.to_string()));
        command.arg("--member-record-dir").arg(self.dir.join(format!("members-{number}")));
        let socket = self.dir.join("notify");
        let log = self.dir.join(format!("server-{number}.log"));
        let notify = UnixDatagram::bind(&socket)?;
        notify.set_read_timeout(Some(Duration::from_secs(1)))?;
        let mut process = spawn(command.env("NOTIFY_SOCKET", &socket), &log)?;
        let began = Instant::now();
        while notify.recv(&mut [0; 256]).is_err() {
            let is_starting = process.is_running() && began.elapsed() < LOAD_TIMEOUT;
            ensure!(is_starting, "the server is not ready:\n{}", std::fs::read_to_string(&log)?);
        }
        std::fs::remove_file(socket)?;
        // The server writes it in the background.
        let began = Instant::now();
        while !self.kubeconfig().exists() && began.elapsed() < START_TIMEOUT {
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(process)
    }
}

impl ControlPlane {
    /// Starts `count` servers, for which a node is unreachable after `grace_period` without a heartbeat.
    pub fn start(program: Option<PathBuf>, count: usize, grace_period: &str) -> Result<ControlPlane> {
        let options = vec![format!("--node-monitor-grace-period={grace_period}")];
        Self::start_with(program, count, options, AuditLevel::Off)
    }

    /// Starts `count` servers with these options.
    pub fn start_with(
        program: Option<PathBuf>,
        count: usize,
        options: Vec<String>,
        audit: AuditLevel,
    ) -> Result<ControlPlane> {
        let program = crate::program::locate(program)?;
        let dir = tempfile::tempdir()?;
        let mut launcher =
            Launcher { program, options, audit, dir: dir.path().to_owned(), ports: Vec::new() };
        let processes = (0..count).map(|number| launcher.start(number)).collect::<Result<_>>()?;
        let kubeconfig = launcher.kubeconfig();
        let target = Target::from_kubeconfig(&kubeconfig, &launcher.urls())?;
        Ok(ControlPlane { target, processes, kubeconfig, dir, launcher: Some(launcher) })
    }

    pub fn add_server(&mut self) -> Result<()> {
        let launcher = self.launcher.as_mut().context("only Trireme's servers can be added")?;
        self.processes.push(launcher.start(self.processes.len())?);
        self.target = Target::from_kubeconfig(&self.kubeconfig, &launcher.urls())?;
        Ok(())
    }

    pub fn kill_and_restart(&mut self, number: usize) -> Result<()> {
        let launcher = self.launcher.as_mut().context("only Trireme's servers can be restarted")?;
        drop(self.processes.remove(number));
        self.processes.insert(number, launcher.start(number)?);
        Ok(())
    }

    pub fn pids(&self) -> Vec<u32> {
        self.processes.iter().map(Process::id).collect()
    }

    /// Returns the memory of all processes in MB. `measure` returns that of one in bytes.
    pub fn megabytes(&self, measure: fn(u32) -> Result<u64>) -> Result<f64> {
        Ok(self.pids().into_iter().map(measure).sum::<Result<u64>>()? as f64 / 1e6)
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
