//! Start of `etcd` and `kube-apiserver` with the options of envtest, and the time until a new custom resource is usable.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http::Method;
use serde_json::json;
use test_support::ports::free_address;

use crate::connection::client::ApiClient;
use crate::connection::target::Target;
use crate::control_plane::{START_TIMEOUT, spawn, terminate};
use crate::measure::{median, proportional};
use crate::tls::TlsFiles;

const POLL_INTERVAL: Duration = Duration::from_millis(5);
const OPTIONS: &str = "--allow-privileged=true --authorization-mode=RBAC --bind-address=127.0.0.1 \
    --disable-admission-plugins=ServiceAccount --service-account-issuer=https://127.0.0.1/ --service-cluster-ip-range=10.0.0.0/24 \
    --service-account-key-file=cert.pem --service-account-signing-key-file=key.pem --tls-cert-file=cert.pem \
    --tls-private-key-file=key.pem --token-auth-file=tokens.csv";

#[derive(clap::Args)]
pub struct Args {
    /// Directories as for KUBEBUILDER_ASSETS: from `trireme envtest`, or from `setup-envtest use -p path`.
    #[arg(required = true)]
    assets: Vec<PathBuf>,
    /// Number of starts from each directory.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..))]
    runs: u8,
}

pub async fn run(args: Args) -> Result<()> {
    let mut results = vec![Vec::new(); args.assets.len()];
    // Alternately, so that other load affects all.
    for _ in 0..args.runs {
        for (assets, results) in args.assets.iter().zip(&mut results) {
            results.push(measure(&std::path::absolute(assets)?).await?);
        }
    }
    println!("{:>10} {:>10} {:>10} {:>10}  medians", "ready, ms", "CRD, ms", "stop, ms", "PSS, MB");
    for (assets, results) in args.assets.iter().zip(&results) {
        let medians =
            [0, 1, 2, 3].map(|column| format!("{:10.0}", median(results.iter().map(|row| row[column]))));
        println!("{}  {}", medians.join(" "), assets.display());
    }
    Ok(())
}

/// Returns the columns of one run.
async fn measure(assets: &Path) -> Result<[f64; 4]> {
    let dir = tempfile::tempdir()?;
    let store = free_address();
    let peer = free_address();
    let server = free_address();
    let target = write_credentials(dir.path(), &format!("https://{server}"))?;
    let mut etcd = Command::new(assets.join("etcd"));
    etcd.args(["listen", "advertise"].map(|kind| format!("--{kind}-client-urls=http://{store}")));
    etcd.args([&format!("--listen-peer-urls=http://{peer}"), "--data-dir=etcd", "--unsafe-no-fsync=true"]);
    let mut api = Command::new(assets.join("kube-apiserver"));
    api.args(OPTIONS.split(' '))
        .args([format!("--etcd-servers=http://{store}"), format!("--secure-port={}", server.port())]);
    let milliseconds = |since: Instant| since.elapsed().as_secs_f64() * 1000.0;

    let began = Instant::now();
    let etcd = spawn(etcd.current_dir(dir.path()), &dir.path().join("etcd.log"))?;
    until(async || Ok(std::net::TcpStream::connect(store)?)).await.context("etcd")?;
    let log = dir.path().join("kube-apiserver.log");
    let api = spawn(api.current_dir(dir.path()), &log)?;
    let connect = async || {
        let mut client = ApiClient::connect(&target, 0).await?;
        client.expect(Method::GET, "/healthz", Bytes::new(), &[]).await?;
        client.expect(Method::GET, "/api/v1/namespaces/default", Bytes::new(), &[]).await?;
        Ok(client)
    };
    let mut client =
        until(connect).await.with_context(|| std::fs::read_to_string(&log).unwrap_or_default())?;
    let ready = milliseconds(began);

    let began = Instant::now();
    use_custom_resource(&mut client).await?;
    let usable = milliseconds(began);

    let megabytes = (proportional(etcd.id())? + proportional(api.id())?) as f64 / 1e6;
    drop(client);
    let began = Instant::now();
    [api, etcd].into_iter().for_each(|process| terminate(&mut [process]));
    Ok([ready, usable, milliseconds(began), megabytes])
}

fn write_credentials(dir: &Path, url: &str) -> Result<Target> {
    let tls = TlsFiles::create(dir)?;
    let token = format!("{:032x}", rand::random::<u128>());
    std::fs::write(dir.join("tokens.csv"), format!("{token},admin,admin,system:masters\n"))?;
    let config = json!({"apiVersion": "v1", "kind": "Config", "current-context": "bench",
        "clusters": [{"name": "bench", "cluster": {"server": url, "certificate-authority": tls.authority}}],
        "users": [{"name": "admin", "user": {"token": token}}],
        "contexts": [{"name": "bench", "context": {"cluster": "bench", "user": "admin"}}]});
    std::fs::write(dir.join("kubeconfig"), config.to_string())?;
    Target::from_kubeconfig(&dir.join("kubeconfig"), &[])
}

/// Creates a CustomResourceDefinition, and then an object of it.
async fn use_custom_resource(client: &mut ApiClient) -> Result<()> {
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}});
    let spec = json!({"group": "example.com", "scope": "Cluster", "names": {"plural": "things", "kind": "Thing"}, "versions": [version]});
    let definition = json!({"metadata": {"name": "things.example.com"}, "spec": spec}).to_string();
    client
        .expect(
            Method::POST,
            "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
            definition.into(),
            &[],
        )
        .await?;
    let thing =
        json!({"apiVersion": "example.com/v1", "kind": "Thing", "metadata": {"name": "a"}}).to_string();
    until(async || {
        client.expect(Method::POST, "/apis/example.com/v1/things", thing.clone().into(), &[]).await
    })
    .await
    .map(drop)
}

async fn until<T>(mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let began = Instant::now();
    loop {
        match attempt().await {
            Ok(value) => return Ok(value),
            Err(error) => ensure!(began.elapsed() < START_TIMEOUT, "not within {START_TIMEOUT:?}: {error:#}"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
