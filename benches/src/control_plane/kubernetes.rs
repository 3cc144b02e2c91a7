//! Control plane of Kubernetes, laid out as by kubeadm: each API server has its own member of etcd.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::{Result, ensure};
use bytes::Bytes;
use http::Method;
use serde_json::json;

use super::{AuditLevel, ControlPlane, POLL_INTERVAL, Process, START_TIMEOUT, spawn};
use crate::connection::client::ApiClient;
use crate::connection::target::Target;
use crate::tls::TlsFiles;
use test_support::ports::free_address;

/// Options of the controllers and the scheduler: their default limits of 20 and 50 requests per second would be measured
/// otherwise.
const CLIENT_OPTIONS: [&str; 3] = ["--kube-api-qps=5000", "--kube-api-burst=5000", "--secure-port=0"];

/// Directories and certificates of the processes.
struct Layout<'a> {
    programs: &'a Path,
    dir: &'a Path,
    tls: TlsFiles,
    audit: AuditLevel,
}

impl ControlPlane {
    /// Starts `count` members of etcd and API servers, one controller manager and one scheduler, from the directory
    /// `programs`. Prints their version.
    pub async fn start_kubernetes(programs: &Path, count: usize, audit: AuditLevel) -> Result<ControlPlane> {
        let dir = tempfile::tempdir()?;
        let layout = Layout { programs, dir: dir.path(), tls: TlsFiles::create(dir.path())?, audit };
        let token = format!("{:032x}", rand::random::<u128>());
        std::fs::write(dir.path().join("tokens.csv"), format!("{token},admin,admin,system:masters\n"))?;
        let addresses = || (0..count).map(|_| free_address()).collect::<Vec<_>>();
        let peers = addresses();
        let stores = addresses();
        let servers = addresses();
        let mut processes = Vec::new();
        for number in 0..count {
            processes.push(layout.etcd(number, &peers, stores[number])?);
            processes.push(layout.api_server(number, stores[number], servers[number])?);
        }
        let urls: Vec<_> = servers.iter().map(|server| format!("https://{server}")).collect();
        let kubeconfig = dir.path().join("admin.kubeconfig");
        let cluster = json!({"server": urls[0], "certificate-authority": layout.tls.authority});
        let config = json!({"apiVersion": "v1", "kind": "Config", "current-context": "bench",
            "clusters": [{"name": "bench", "cluster": cluster}],
            "users": [{"name": "admin", "user": {"token": token}}],
            "contexts": [{"name": "bench", "context": {"cluster": "bench", "user": "admin"}}]});
        std::fs::write(&kubeconfig, config.to_string())?;
        let target = Target::from_kubeconfig(&kubeconfig, &urls)?;
        for number in 0..count {
            layout.wait_until_ready(&target, number).await?;
        }
        for name in ["kube-controller-manager", "kube-scheduler"] {
            let mut command = Command::new(programs.join(name));
            command.args(CLIENT_OPTIONS).arg("--leader-elect=false").arg("--kubeconfig").arg(&kubeconfig);
            processes.push(spawn(&mut command, &dir.path().join(format!("{name}.log")))?);
        }
        let version = Command::new(programs.join("kube-apiserver")).arg("--version").output()?.stdout;
        println!("{}", String::from_utf8_lossy(&version));
        Ok(ControlPlane { target, processes, kubeconfig, dir, launcher: None })
    }
}

impl Layout<'_> {
    fn etcd(&self, number: usize, peers: &[SocketAddr], client: SocketAddr) -> Result<Process> {
        let all: Vec<_> = peers.iter().enumerate().map(|(n, peer)| format!("m{n}=https://{peer}")).collect();
        let client = format!("https://{client}");
        let peer = format!("https://{}", peers[number]);
        let mut command = Command::new(self.programs.join("etcd"));
        command.args(["--name", &format!("m{number}"), "--initial-cluster", &all.join(",")]);
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        command.arg("--quota-backend-bytes=8589934592");
        command.arg("--data-dir").arg(self.dir.join(format!("etcd-{number}")));
        for prefix in ["--", "--peer-"] {
            command.arg(format!("{prefix}client-cert-auth"));
            command.arg(format!("{prefix}cert-file")).arg(&self.tls.certificate);
            command.arg(format!("{prefix}key-file")).arg(&self.tls.key);
            command.arg(format!("{prefix}trusted-ca-file")).arg(&self.tls.authority);
        }
        spawn(&mut command, &self.dir.join(format!("etcd-{number}.log")))
    }

    fn api_server(&self, number: usize, etcd: SocketAddr, listen: SocketAddr) -> Result<Process> {
        let TlsFiles { authority, certificate, key } = &self.tls;
        let mut command = Command::new(self.programs.join("kube-apiserver"));
        command.args([format!("--etcd-servers=https://{etcd}"), format!("--secure-port={}", listen.port())]);
        // Endpoints may not have addresses on loopback.
        command.args([
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
        ]);
        command.args(["--authorization-mode=Node,RBAC", "--service-cluster-ip-range=10.96.0.0/12"]);
        command.arg("--service-account-issuer=https://kubernetes.default.svc");
        command.args(self.audit.options(self.dir, number)?);
        command.arg("--token-auth-file").arg(self.dir.join("tokens.csv"));
        for (option, file) in [
            ("--etcd-cafile", authority),
            ("--etcd-certfile", certificate),
            ("--etcd-keyfile", key),
            ("--tls-cert-file", certificate),
            ("--tls-private-key-file", key),
            ("--service-account-key-file", certificate),
            ("--service-account-signing-key-file", key),
        ] {
            command.arg(option).arg(file);
        }
        spawn(&mut command, &self.dir.join(format!("kube-apiserver-{number}.log")))
    }

    async fn wait_until_ready(&self, target: &Target, number: usize) -> Result<()> {
        let began = Instant::now();
        let check = async || {
            let mut client = ApiClient::connect(target, number).await?;
            client.expect(Method::GET, "/readyz", Bytes::new(), &[]).await
        };
        while let Err(error) = check().await {
            let log = || std::fs::read_to_string(self.dir.join(format!("kube-apiserver-{number}.log")));
            ensure!(began.elapsed() < START_TIMEOUT, "kube-apiserver is not ready: {error:#}\n{}", log()?);
            tokio::time::sleep(POLL_INTERVAL * 10).await;
        }
        Ok(())
    }
}
