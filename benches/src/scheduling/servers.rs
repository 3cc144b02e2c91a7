//! Servers on loopback, and kube-scheduler as a second scheduler of their cluster.

use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::objects::{self, collection_path, object};
use crate::api::client::ApiClient;
use crate::api::target::Target;
use crate::ports::free_address;

const START_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Options of the benchmarks that start servers.
#[derive(clap::Args)]
pub struct Programs {
    /// Program under test [default: the one that cargo builds].
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// kube-scheduler of Kubernetes 1.36, to run beside Trireme's scheduler.
    #[arg(long, value_name = "FILE")]
    pub kube_scheduler: Option<PathBuf>,
}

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

pub struct Servers {
    pub target: Target,
    pub processes: Vec<Process>,
    dir: tempfile::TempDir,
}

impl Servers {
    /// Starts `count` servers, for which a node is unreachable after `grace_period` without a heartbeat.
    pub fn start(programs: &Programs, count: usize, grace_period: &str) -> Result<Servers> {
        let (program, dir) = (crate::node::program(programs.program.clone())?, tempfile::tempdir()?);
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
        Ok(Servers { target: Target::from_kubeconfig(&kubeconfig, &urls, false)?, processes, dir })
    }

    /// Starts kube-scheduler with these profiles. It needs a moment to list the cluster.
    pub fn start_peer(&self, program: &Path, profiles: &Value) -> Result<Process> {
        let connection =
            json!({"kubeconfig": self.dir.path().join("0/admin.kubeconfig"), "qps": 5000, "burst": 5000});
        let mut config = scheduler_config(profiles);
        config["clientConnection"] = connection;
        config["leaderElection"] = json!({"leaderElect": false});
        let path = self.dir.path().join("kube-scheduler.json");
        std::fs::write(&path, config.to_string())?;
        spawn(
            Command::new(program).arg("--secure-port=0").arg("--config").arg(&path),
            &path.with_extension("log"),
        )
    }
}

pub fn scheduler_config(profiles: &Value) -> Value {
    json!({"apiVersion": "kubescheduler.config.k8s.io/v1", "kind": "KubeSchedulerConfiguration", "profiles": profiles})
}

/// Creates a namespace with the service account that its pods need.
pub async fn create_namespace(client: &mut ApiClient, namespace: &Value) -> Result<()> {
    objects::create(client, namespace).await?;
    objects::create(client, &object("ServiceAccount", objects::name(namespace), "default", Value::Null)).await
}

/// Returns when the controllers have removed the taint of new nodes.
pub async fn wait_for_nodes(client: &mut ApiClient) -> Result<()> {
    let is_ready = |nodes: &Value| !nodes.to_string().contains("node.kubernetes.io/not-ready");
    poll(client, &collection_path("Node", ""), is_ready).await.map(drop)
}

/// Returns when the controllers have bound all claims.
pub async fn wait_for_claims(client: &mut ApiClient) -> Result<()> {
    let is_bound = |claims: &Value| !claims.to_string().contains("\"Pending\"");
    poll(client, &collection_path("PersistentVolumeClaim", ""), is_bound).await.map(drop)
}

/// Reads an object until it satisfies `is_done`.
pub async fn poll(client: &mut ApiClient, path: &str, is_done: impl Fn(&Value) -> bool) -> Result<Value> {
    let began = Instant::now();
    loop {
        let read = Instant::now();
        let object = objects::get(client, path).await?;
        if is_done(&object) {
            return Ok(object);
        }
        ensure!(
            began.elapsed() < START_TIMEOUT,
            "timed out waiting for {path}: {:.2000}",
            object.to_string()
        );
        tokio::time::sleep(POLL_INTERVAL.max(read.elapsed())).await;
    }
}

fn spawn(command: &mut Command, log: &Path) -> Result<Process> {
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
