//! Clusters on loopback: members of the store, or of etcd.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bytes::Bytes;

use crate::store_bench::grpc::GrpcChannel;
use crate::store_bench::wire::{self, MessageBuilder};
use crate::tls;
use test_support::ports::free_address;

const MEMBERS: usize = 3;
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Software that a cluster runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum System {
    Trireme,
    Etcd,
}

pub struct MemberProcess {
    pub id: u64,
    /// Address for clients.
    pub client_addr: SocketAddr,
    peer: SocketAddr,
    process: Option<Child>,
}

impl MemberProcess {
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Child::id)
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self) -> Result<()> {
        if let Some(mut process) = self.process.take() {
            process.kill()?;
            process.wait()?;
        }
        Ok(())
    }
}

impl Drop for MemberProcess {
    fn drop(&mut self) {
        if let Err(error) = self.kill() {
            eprintln!("killing a member failed: {error}");
        }
    }
}

/// Running cluster. Its processes are killed and its data is removed when it is dropped.
pub struct StoreCluster {
    pub system: System,
    pub members: Vec<MemberProcess>,
    dir: tempfile::TempDir,
}

/// Version of the installed etcd, or `None`.
pub fn etcd_version() -> Option<String> {
    let output = Command::new("etcd").arg("--version").output().ok()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    text.lines().next().map(|line| line.replace("etcd Version: ", "etcd "))
}

impl StoreCluster {
    /// Starts a cluster of three members and waits for a leader.
    pub async fn start(system: System, dir: &Path) -> Result<StoreCluster> {
        let mut cluster = StoreCluster::empty(system, dir)?;
        match system {
            System::Trireme => cluster.grow(MEMBERS).await?,
            System::Etcd => cluster.start_etcd()?,
        }
        cluster.leader().await?;
        Ok(cluster)
    }

    /// Creates a cluster without members.
    pub fn empty(system: System, dir: &Path) -> Result<StoreCluster> {
        let dir = tempfile::Builder::new().prefix("trireme-bench-").tempdir_in(dir)?;
        tls::TlsFiles::create(dir.path())?;
        Ok(StoreCluster { system, members: Vec::new(), dir })
    }

    pub fn pids(&self) -> Vec<u32> {
        self.members.iter().filter_map(MemberProcess::pid).collect()
    }

    pub fn client_addrs(&self) -> Vec<SocketAddr> {
        self.members.iter().map(|member| member.client_addr).collect()
    }

    pub fn data_dir(&self, index: usize) -> PathBuf {
        self.dir.path().join(format!("member-{}", index + 1))
    }

    /// Adds members of the store until there are `count`.
    pub async fn grow(&mut self, count: usize) -> Result<()> {
        while self.members.len() < count {
            let index = self.add_process().await?;
            if index > 0 {
                self.join(index).await?;
            }
        }
        Ok(())
    }

    /// Starts another process of the store. Only the first is a member already.
    pub async fn add_process(&mut self) -> Result<usize> {
        let index = self.members.len();
        let client_addr = free_address();
        let peer = free_address();
        self.members.push(MemberProcess { id: index as u64 + 1, client_addr, peer, process: None });
        self.restart(index).await?;
        Ok(index)
    }

    /// Adds a started process to the cluster. Returns when it is a voter.
    pub async fn join(&self, index: usize) -> Result<()> {
        let member = &self.members[index];
        let line = format!("add {} {}", member.id, member.peer);
        self.command(0, &line).await.map(drop)
    }

    /// Starts the process of a member and waits until it accepts connections.
    pub async fn restart(&mut self, index: usize) -> Result<()> {
        let process = match self.system {
            System::Trireme => self.spawn_store(index)?,
            System::Etcd => self.spawn_etcd(index)?,
        };
        let member = &mut self.members[index];
        member.process = Some(process);
        GrpcChannel::connect_soon(member.client_addr, START_TIMEOUT).await.map(drop)
    }

    fn spawn_store(&self, index: usize) -> Result<Child> {
        let member = &self.members[index];
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("member").args(["--id", &member.id.to_string()]);
        command.arg("--tls").arg(self.dir.path());
        command.arg("--data").arg(self.data_dir(index));
        command.args(["--peer", &member.peer.to_string(), "--front", &member.client_addr.to_string()]);
        if index == 0 {
            command.arg("--begin");
        }
        spawn(command)
    }

    fn start_etcd(&mut self) -> Result<()> {
        for id in 1..=MEMBERS as u64 {
            let client_addr = free_address();
            let peer = free_address();
            self.members.push(MemberProcess { id, client_addr, peer, process: None });
        }
        for index in 0..MEMBERS {
            let process = self.spawn_etcd(index)?;
            self.members[index].process = Some(process);
        }
        Ok(())
    }

    fn spawn_etcd(&self, index: usize) -> Result<Child> {
        let member = &self.members[index];
        let client_url = format!("http://{}", member.client_addr);
        let peer = format!("https://{}", member.peer);
        let all = self.members.iter().map(|m| format!("m{}=https://{}", m.id, m.peer));
        let all = all.collect::<Vec<_>>().join(",");
        let tls = tls::TlsFiles::at(self.dir.path());
        let mut command = Command::new("etcd");
        command.args(["--name", &format!("m{}", member.id), "--initial-cluster-state", "new"]);
        command.arg("--data-dir").arg(self.data_dir(index));
        command.args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        command.args(["--initial-cluster", &all, "--peer-client-cert-auth", "--log-level", "error"]);
        command.args(["--quota-backend-bytes", "8589934592"]);
        command.arg("--peer-cert-file").arg(tls.certificate);
        command.arg("--peer-key-file").arg(tls.key);
        command.arg("--peer-trusted-ca-file").arg(tls.authority);
        spawn(command)
    }

    /// Waits until all members agree on a leader, and returns its index.
    pub async fn leader(&self) -> Result<usize> {
        let deadline = tokio::time::Instant::now() + START_TIMEOUT;
        while tokio::time::Instant::now() < deadline {
            let mut ids = Vec::new();
            let mut leaders = Vec::new();
            for member in self.members.iter().filter(|member| member.process.is_some()) {
                let (id, leader) = status(member.client_addr).await.unwrap_or((0, 0));
                ids.push((id, member.id));
                leaders.push(leader);
            }
            let first = leaders.first().copied().unwrap_or(0);
            let member = ids.iter().find(|(id, _)| *id == first && first > 0);
            if let Some((_, member)) = member
                && leaders.iter().all(|leader| *leader == first)
            {
                return Ok(*member as usize - 1);
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        bail!("{:?}: no leader elected within {} s", self.system, START_TIMEOUT.as_secs())
    }

    /// Sends a command to a member of the store (see `member.rs`). Returns its response.
    pub async fn command(&self, index: usize, line: &str) -> Result<String> {
        let channel = GrpcChannel::connect_soon(self.members[index].client_addr, START_TIMEOUT).await?;
        command(&channel, line).await
    }
}

/// Sends a command to a member of the store (see `member.rs`). Returns its response.
pub async fn command(channel: &GrpcChannel, line: &str) -> Result<String> {
    let mut message = MessageBuilder::new(line.len());
    message.raw(line.as_bytes());
    let answer = channel.call(wire::COMMAND, message.finish()).await?;
    Ok(String::from_utf8_lossy(wire::first_bytes(&answer)).into_owned())
}

/// Returns the ids of the responding member and of its leader; 0 for no leader.
pub async fn status(client_addr: SocketAddr) -> Result<(u64, u64)> {
    let asked = async {
        let channel = GrpcChannel::connect(client_addr).await?;
        let answer: Bytes = channel.call(wire::STATUS, MessageBuilder::new(0).finish()).await?;
        Ok(wire::read_status(&answer))
    };
    tokio::time::timeout(Duration::from_secs(1), asked).await.context("no response in time")?
}

fn spawn(mut command: Command) -> Result<Child> {
    let shown = if std::env::var_os("RUST_LOG").is_some() { Stdio::inherit() } else { Stdio::null() };
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(shown);
    command.spawn().with_context(|| format!("cannot start {:?}", command.get_program()))
}
