//! Runs `kubectl logs` and `kubectl exec` for the pod of `client` on one node, through each server, again and again.

use anyhow::{Context, Result, ensure};
use faults::api::{is_ready, text};
use faults::local_cluster::SWITCH;
use faults::monitor::calls::Call;
use faults::programs::{in_namespace, output};
use faults::{Background, Clock, LocalCluster, StopRequest};
use serde_json::Value;
use test_support::debian;

use crate::lab;
use crate::workload::PODS;

/// Seconds between two attempts through one server, and for one command.
const INTERVAL: f64 = 3.0;
const TIMEOUT: &str = "10";

/// Returns the attempts. Each has its server as the source.
pub fn follow(cluster: &LocalCluster, node: &str, clock: Clock) -> Background<Vec<Call>> {
    let cluster = cluster.clone();
    let pods = format!("{PODS}?labelSelector=app%3Dclient&fieldSelector=spec.nodeName%3D{node}");
    Background::start(move |stop| {
        let (cluster, pods) = (&cluster, &pods);
        std::thread::scope(|scope| {
            let spawn = |server| scope.spawn(move || repeat(cluster, server, pods, clock, stop));
            let threads: Vec<_> = cluster.hosts.servers.iter().map(String::as_str).map(spawn).collect();
            threads.into_iter().flat_map(|thread| thread.join().expect("no panic")).collect()
        })
    })
}

/// Makes an attempt whenever the API shows a ready pod, and a last one after the request to stop.
fn repeat(cluster: &LocalCluster, server: &str, pods: &str, clock: Clock, stop: &StopRequest) -> Vec<Call> {
    let mut calls = Vec::new();
    loop {
        let is_last = !stop.pause(INTERVAL);
        let pods = cluster.api.list(pods).unwrap_or_default();
        if let Some(pod) =
            pods.iter().find(|pod| is_ready(pod) && pod["metadata"]["deletionTimestamp"].is_null())
        {
            let from = clock.now();
            let error = attempt(cluster, server, pod).err().map(|error| format!("{error:#}"));
            calls.push(Call { source: server.to_owned(), from, to: clock.now(), error });
        }
        if is_last {
            return calls;
        }
    }
}

fn attempt(cluster: &LocalCluster, server: &str, pod: &Value) -> Result<()> {
    // Faults replace the keys.
    let keys = pki::Pki::load(&cluster.dir(server).join("pki"))?;
    let kubeconfig = lab::beside(cluster, &format!("{server}.kubeconfig"));
    std::fs::write(
        &kubeconfig,
        keys.admin_kubeconfig(&format!("https://{}:6443", cluster.address(server)))?,
    )?;
    for (verb, arguments) in [("logs", &["--tail=3"][..]), ("exec", &["--", "/witness/program", "uid"])] {
        // Linux shares the CPU between sessions. In that of the test, kubectl would starve on a busy machine.
        let mut command = in_namespace(&cluster.netns(SWITCH), "setsid")?;
        command.args(["--wait", "timeout", TIMEOUT]).arg(debian::program("kubectl", "kubernetes-client"));
        command.args([verb, "--namespace=chaos", text(pod, "/metadata/name")]).args(arguments);
        // Over a WebSocket, kubectl 1.32 may discard early output.
        command.env_clear().env("KUBECTL_REMOTE_COMMAND_WEBSOCKETS", "false");
        command.env("KUBECONFIG", &kubeconfig).env("HOME", lab::beside(cluster, "home"));
        let shown =
            output(&mut command).map_err(without_command).with_context(|| format!("kubectl {verb}"))?;
        ensure!(shown.contains(text(pod, "/metadata/uid")), "kubectl {verb} has printed {shown:?}");
    }
    Ok(())
}

fn without_command(error: anyhow::Error) -> anyhow::Error {
    match error.to_string().split_once("\": ").map(|(_, output)| output) {
        Some("") => anyhow::anyhow!("no result within {TIMEOUT} s"),
        Some(output) => anyhow::anyhow!("{output}"),
        None => error,
    }
}
