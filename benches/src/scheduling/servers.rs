//! kube-scheduler as a second scheduler of a cluster, and waiting for the cluster's controllers.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::objects::{self, collection_path, object};
use crate::connection::client::ApiClient;
use crate::control_plane::{ControlPlane, POLL_INTERVAL, Process, START_TIMEOUT, spawn};

/// Options of the benchmarks that start servers.
#[derive(clap::Args)]
pub struct Programs {
    /// Program under test [default: the one that cargo builds].
    #[arg(long, value_name = "FILE")]
    pub program: Option<PathBuf>,
    /// kube-scheduler of Kubernetes 1.36, to run beside Trireme's scheduler.
    #[arg(long, value_name = "FILE")]
    pub kube_scheduler: Option<PathBuf>,
}

/// Starts kube-scheduler with these profiles. It needs a moment to list the cluster.
pub fn start_peer(servers: &ControlPlane, program: &Path, profiles: &Value) -> Result<Process> {
    let connection = json!({"kubeconfig": servers.kubeconfig, "qps": 5000, "burst": 5000});
    let mut config = scheduler_config(profiles);
    config["clientConnection"] = connection;
    config["leaderElection"] = json!({"leaderElect": false});
    let path = servers.dir.path().join("kube-scheduler.json");
    std::fs::write(&path, config.to_string())?;
    spawn(
        Command::new(program).arg("--secure-port=0").arg("--config").arg(&path),
        &path.with_extension("log"),
    )
}

pub fn scheduler_config(profiles: &Value) -> Value {
    json!({"apiVersion": "kubescheduler.config.k8s.io/v1", "kind": "KubeSchedulerConfiguration", "profiles": profiles})
}

/// Creates a namespace with the service account that its pods need.
pub async fn create_namespace(client: &mut ApiClient, namespace: &Value) -> Result<()> {
    objects::create(client, namespace).await?;
    objects::create(client, &object("ServiceAccount", objects::name(namespace), "default", Value::Null)).await
}

/// Returns when the controllers have given the nodes pod CIDRs and removed their taints.
pub async fn wait_for_nodes(client: &mut ApiClient) -> Result<()> {
    let has_cidr = |node: &Value| node["spec"]["podCIDR"].is_string();
    let is_ready = |nodes: &Value| {
        nodes["items"].as_array().is_some_and(|all| all.iter().all(has_cidr))
            && !nodes.to_string().contains("node.kubernetes.io/not-ready")
    };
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
