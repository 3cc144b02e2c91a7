//! Times of the commands of a local cluster.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use http::Method;
use serde_json::{Value, json};

use crate::connection::client::ApiClient;
use crate::connection::target::Target;
use crate::lab::{Lab, LabOptions, execute};
use crate::measure::median;

/// Measured commands, in their order.
const COMMANDS: [&str; 6] = [
    "local up",
    "image load ./image.tar",
    "local save",
    "local reset",
    "local clone --state=default --into=clone",
    "local down --purge",
];
const SETS: &str = "/apis/apps/v1/namespaces/default/statefulsets";
const READY_TIMEOUT: Duration = Duration::from_secs(300);
const IMAGE_FILES: usize = 2048;
const FILE_BYTES: usize = 32 << 10;

#[derive(clap::Args)]
pub struct Args {
    /// Number of pods, each with a volume.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..))]
    pods: u64,
    /// Number of measurements, each with a new cluster.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..))]
    runs: u64,
    #[command(flatten)]
    lab: LabOptions,
}

pub async fn run(args: Args) -> Result<()> {
    let lab = Lab::new(args.lab, &["clone", "original"])?;
    write_image(lab.dir.path())?;
    let mut times = COMMANDS.map(|_| Vec::<f64>::new());
    for _ in 0..args.runs {
        for (line, times) in COMMANDS.into_iter().zip(&mut times) {
            let mut line = line.to_owned();
            match line.as_str() {
                "local up" => line += &format!(" --port={}", test_support::ports::free_address().port()),
                "local save" => deploy(&lab.dir.path().join("original/admin.kubeconfig"), args.pods).await?,
                "local down --purge" => lab.trireme(&line, "clone")?,
                _ => {}
            }
            let begun = Instant::now();
            lab.trireme(&line, "original")?;
            times.push(begun.elapsed().as_secs_f64());
        }
    }
    println!("| command, with {} pods | median of {} | slowest |\n|---|---|---|", args.pods, args.runs);
    for (line, times) in COMMANDS.into_iter().zip(times) {
        let slowest = times.iter().copied().fold(0.0, f64::max);
        println!("| `{line}` | {:.2} s | {slowest:.2} s |", median(times));
    }
    Ok(())
}

/// Writes `image.tar` in the format of `docker save`.
fn write_image(dir: &Path) -> Result<()> {
    fs::create_dir(dir.join("files"))?;
    for number in 0..IMAGE_FILES {
        fs::write(
            dir.join(format!("files/{number}")),
            Vec::from_iter((0..FILE_BYTES).map(|_| rand::random::<u8>())),
        )?;
    }
    execute("tar", "--owner=0 --group=0 -cf layer.tar files", dir)?;
    let digest = format!("sha256:{:.64}", execute("sha256sum", "layer.tar", dir)?);
    let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let rootfs = json!({"type": "layers", "diff_ids": [digest]});
    let config = json!({"architecture": architecture, "os": "linux", "config": {}, "rootfs": rootfs});
    fs::write(dir.join("config.json"), config.to_string())?;
    let manifest = json!([{"Config": "config.json", "RepoTags": ["files:1"], "Layers": ["layer.tar"]}]);
    fs::write(dir.join("manifest.json"), manifest.to_string())?;
    execute("tar", "-cf image.tar manifest.json config.json layer.tar", dir).map(drop)
}

/// Creates a StatefulSet with a Service, and waits for its pods.
async fn deploy(kubeconfig: &Path, pods: u64) -> Result<()> {
    let mut client = ApiClient::connect(&Target::from_kubeconfig(kubeconfig, &[])?, 0).await?;
    let labels = json!({"app": "web"});
    let container = json!({
        "name": "web", "image": "trireme/hello", "volumeMounts": [{"name": "data", "mountPath": "/data"}],
        "readinessProbe": {"httpGet": {"path": "/readyz", "port": 8080}},
    });
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
    let set = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "web"}, "spec": {
        "replicas": pods, "podManagementPolicy": "Parallel", "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": {"containers": [container]}},
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
    }});
    let spec = json!({"selector": labels, "ports": [{"port": 8080}]});
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"}, "spec": spec});
    for (path, object) in [("/api/v1/namespaces/default/services", service), (SETS, set)] {
        client.expect(Method::POST, path, object.to_string().into(), &[]).await?;
    }
    let begun = Instant::now();
    loop {
        let set: Value = serde_json::from_slice(
            &client.expect(Method::GET, &format!("{SETS}/web"), Bytes::new(), &[]).await?,
        )?;
        if set["status"]["readyReplicas"] == pods {
            return Ok(());
        }
        ensure!(begun.elapsed() < READY_TIMEOUT, "the pods are not ready: {}", set["status"]);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
