//! Node in a temporary directory: real container runtime with a busybox image, in-memory API, pod network without
//! links.

pub use test_support::debian;
pub mod disk;
use test_support::ports;
use test_support::traces;
use test_support::wait;

use std::collections::HashSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use agent::{AgentConfig, AgentError, PodImages, ServingIdentity, Timings};
use async_trait::async_trait;
use fake_api::FakeApi;
use network::{DnsSettings, HostPort, NetworkError, PodAddress, PodNetwork, PodRef};
use runtime::{Runtime, RuntimeConfig};
use rustix::mount::{MountFlags, UnmountFlags};
use serde_json::{Value, json};
use sha2::Digest;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

pub use self::traces::Traces;

/// Second address of every pod, after one of IPv6: on loopback, where the agent reaches servers of the test.
pub const POD_IP: &str = "127.0.0.5";

/// Uids of the pods of all nodes, once for each time that they were attached to the network.
pub static ATTACHED: Mutex<Vec<String>> = Mutex::new(Vec::new());

struct NoNetwork;

#[async_trait]
impl PodNetwork for NoNetwork {
    async fn attach(&self, pod: &PodRef, _: &Path, _: &[HostPort]) -> Result<PodAddress, NetworkError> {
        ATTACHED.lock().expect("lock").push(pod.uid.clone());
        Ok(PodAddress { ips: vec!["fd00:10:244::5".parse().unwrap(), POD_IP.parse().unwrap()] })
    }
    async fn detach(&self, _: &str) -> Result<(), NetworkError> {
        Ok(())
    }
    async fn retain(&self, _: &HashSet<String>) -> Result<(), NetworkError> {
        Ok(())
    }
    fn dns(&self) -> DnsSettings {
        DnsSettings { server: "10.96.0.10".parse().unwrap(), domain: "cluster.local".into() }
    }
    fn ready(&self) -> Result<(), String> {
        Ok(())
    }
    async fn ready_changed(&self, _: &Result<(), String>) {
        std::future::pending().await
    }
}

/// Test node. `stop` and `start` restart its agent. Dropping it ends everything it has started.
pub struct Node {
    pub api: FakeApi,
    pub dir: PathBuf,
    pub ca_pem: String,
    pub client_pem: (String, String),
    pub port: u16,
    pub runtime: Option<Arc<Runtime>>,
    /// Images that the running agent protects from removal.
    pub pod_images: Option<Arc<PodImages>>,
    serving: watch::Sender<Option<ServingIdentity>>,
    neighbours: Arc<agent::Neighbours>,
    /// Parent cgroup of its pods.
    pub cgroup: String,
    tune: Box<dyn Fn(&mut AgentConfig) + Send + Sync>,
    /// Separate disk for the node's directory.
    has_disk: bool,
    agent: Option<(CancellationToken, JoinHandle<Result<(), AgentError>>)>,
    _temporary: tempfile::TempDir,
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some((stop, task)) = self.agent.take() {
            stop.cancel();
            let ended = tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(task));
            ended.expect("agent").expect("agent");
        }
        // Background tasks of the runtime can still write records while it is removed.
        drop(self.runtime.take());
        let purge = || Runtime::purge(&self.dir.join("runtime"), &self.cgroup);
        purge().or_else(|_| purge()).or_else(|_| purge()).expect("purge");
        agent::cleanup(&self.dir.join("agent")).expect("cleanup");
        if self.has_disk {
            rustix::mount::unmount(&self.dir, UnmountFlags::DETACH).expect("unmount");
        }
    }
}

impl Node {
    pub async fn start(name: &str) -> Node {
        Node::start_with(name, Timings::default()).await
    }

    pub async fn start_with(name: &str, timings: Timings) -> Node {
        Node::start_tuned(name, None, move |cfg| cfg.timings = timings.clone()).await
    }

    /// Starts a node with changed settings, and on a separate disk if `disk_mib` is given.
    pub async fn start_tuned(
        name: &str,
        disk_mib: Option<u32>,
        tune: impl Fn(&mut AgentConfig) + Send + Sync + 'static,
    ) -> Node {
        let node = Node::launch(name, disk_mib, tune).await;
        node.api.wait("/api/v1/nodes/n1", |n| n.is_some_and(|n| is_true(n, "Ready"))).await;
        node
    }

    /// Like [`Node::start_tuned`], but does not wait until the node is ready.
    pub async fn launch(
        name: &str,
        disk_mib: Option<u32>,
        tune: impl Fn(&mut AgentConfig) + Send + Sync + 'static,
    ) -> Node {
        let temporary = tempfile::tempdir().expect("tempdir");
        if let Some(mib) = disk_mib {
            let size = std::ffi::CString::new(format!("size={mib}m")).expect("text");
            let flags = MountFlags::empty();
            rustix::mount::mount("disk", temporary.path(), "tmpfs", flags, size.as_c_str()).expect("mount");
        }
        let (serving, client_pem) = AUTHORITY.identities();
        let api = FakeApi::default();
        let mut node = Node {
            neighbours: follow_neighbours(&api),
            api,
            dir: temporary.path().to_owned(),
            ca_pem: serving.client_ca_pem.clone(),
            client_pem,
            port: free_port(),
            runtime: None,
            pod_images: None,
            serving: watch::Sender::new(Some(serving)),
            cgroup: format!("trireme-test-{}-{name}", std::process::id()),
            tune: Box::new(tune),
            has_disk: disk_mib.is_some(),
            agent: None,
            _temporary: temporary,
        };
        node.open().await;
        node.import("busybox", 0).await;
        node.begin();
        node
    }

    /// Imports an image with busybox and a file of `ballast` bytes.
    pub async fn import(&self, name: &str, ballast: usize) {
        let archive = tempfile::NamedTempFile::new().expect("file");
        std::fs::write(archive.path(), busybox_archive(name, ballast)).expect("write");
        self.runtime.as_ref().unwrap().import_archive(archive.path()).await.expect("import");
    }

    async fn open(&mut self) {
        let config = RuntimeConfig {
            root: self.dir.join("runtime"),
            shim_exe: env!("CARGO_BIN_EXE_agent-shim").into(),
            cgroup_parent: self.cgroup.clone(),
            ..RuntimeConfig::default()
        };
        // A child process of another test has the lock of the previous runtime, too, until it executes its program.
        let is_held = |lock: std::fs::File| lock.try_lock().is_err() || lock.unlock().is_err();
        let path = config.root.join("lock");
        eventually("the runtime's lock is free", || !std::fs::File::open(&path).is_ok_and(is_held)).await;
        self.runtime = Some(Runtime::open(config).await.expect("runtime"));
    }

    fn begin(&mut self) {
        let stop = CancellationToken::new();
        let mut cfg = AgentConfig {
            annotations: Default::default(),
            warnings: Vec::new(),
            trials: None,
            extensions: vec![::volumes::NODE_EXTENSION],
            release: env!("CARGO_PKG_VERSION").into(),
            node_name: "n1".into(),
            node_ip: IpAddr::from([127, 0, 0, 1]),
            second_node_ip: None,
            data_dir: self.dir.join("agent"),
            host_path_map: Default::default(),
            log_dir: self.dir.join("logs"),
            log_links_dir: Some(self.dir.join("log-links")),
            log_retention: observe::logs::retention::Retention::NONE,
            log_archive: None,
            volume_retention: agent::VOLUME_RETENTION,
            log_limits: Default::default(),
            listen: ([127, 0, 0, 1], self.port).into(),
            tls: self.serving.subscribe(),
            labels: Default::default(),
            taints: Vec::new(),
            cloud: Default::default(),
            max_pods: 110,
            pod_max_pids: None,
            container_id_prefix: None,
            enforcement: runtime::Enforcement::default(),
            reserved_cpu_millis: 0,
            reserved_memory_bytes: 0,
            reserved_disk_bytes: 0,
            // The thresholds must not depend on the free disk space of this machine.
            eviction: agent::Eviction {
                thresholds: Vec::new(),
                check_interval: Duration::from_millis(200),
                ..Default::default()
            },
            shutdown_grace: Default::default(),
            systemd: Default::default(),
            iscsi: Default::default(),
            cdi_dirs: vec![self.dir.join("cdi")],
            cri_socket_dir: Some(self.dir.join("crio")),
            uses_cni: false,
            static_pod_dir: Some(self.dir.join("manifests")),
            start_pods_offline: false,
            neighbours: self.neighbours.clone(),
            servers: None,
            tunnels: None,
            external_ips: Vec::new(),
            resolv_conf: agent::ResolvConf::File("/etc/resolv.conf".into()),
            security: Default::default(),
            runtime_handlers: Vec::new(),
            images: agent::ImageSettings::default(),
            timings: Timings::default(),
            registry: prometheus::Registry::new(),
        };
        (self.tune)(&mut cfg);
        let runtime = self.runtime.clone().unwrap();
        let client = self.api.client();
        let images = PodImages::new(&client, &cfg.node_name, cfg.static_pod_dir.clone());
        self.pod_images = Some(images.clone());
        let run = agent::run(cfg, client, runtime, Arc::new(NoNetwork), images, stop.clone());
        self.agent = Some((stop, tokio::spawn(run)));
    }

    /// Removes the CA of all existing clients from the node's trusted CAs.
    pub fn distrust_clients(&self) {
        let (other, _) = Authority::new().identities();
        self.serving.send_modify(|identity| {
            identity.as_mut().expect("identity").client_ca_pem = other.client_ca_pem;
        });
    }

    /// Kills and restarts the agent. Only the disk state is kept.
    pub async fn restart(&mut self) {
        self.restart_after(|| {}).await;
    }

    /// Restarts the agent, and calls `change` while it is away.
    pub async fn restart_after(&mut self, change: impl FnOnce()) {
        self.end().await;
        change();
        self.open().await;
        self.begin();
    }

    /// Stops the agent, stops all containers gracefully, and starts the agent again.
    pub async fn stop_pods(&mut self, limit: Duration) {
        self.end().await;
        agent::stop_pods(&self.dir.join("runtime"), limit, |_| {}).await.expect("stop");
        self.open().await;
        self.begin();
    }

    /// Simulates a power failure: all processes and mounts are lost. Then starts the node again.
    pub async fn reboot(&mut self) {
        self.reboot_after(|| {}).await;
    }

    /// Like [`Node::reboot`], and calls `change` while the node is off.
    pub async fn reboot_after(&mut self, change: impl FnOnce()) {
        self.end().await;
        Traces::power_failure(&self.dir, &self.cgroup);
        change();
        std::fs::write(self.dir.join("runtime/images/boot"), "another\n").expect("write");
        self.open().await;
        self.begin();
    }

    /// Returns the node's processes, mounts and files on this machine.
    pub fn traces(&self) -> Traces {
        Traces::of(&self.dir, &self.cgroup)
    }

    async fn end(&mut self) {
        let (stop, task) = self.agent.take().unwrap();
        stop.cancel();
        task.await.expect("agent").expect("agent");
        let old = Arc::downgrade(&self.runtime.take().unwrap());
        eventually("the runtime is dropped", || old.strong_count() == 0).await;
    }

    /// Gives the agent the serving certificate of another node.
    pub fn serve_as(&self, node: &str) {
        let (cert_pem, key) = AUTHORITY.issue(&format!("system:node:{node}"), "system:nodes", &["127.0.0.1"]);
        let client_ca_pem = AUTHORITY.pem.clone();
        self.serving.send_replace(Some(ServingIdentity { cert_pem, key_pem: key.into(), client_ca_pem }));
    }

    /// Adds another node of the cluster, whose agent listens on this port of the machine.
    pub async fn add_neighbour(&self, port: u16) {
        self.api.put("/api/v1/nodes/n2", neighbour(port));
        let is_known = || format!("{:?}", self.neighbours).contains(&port.to_string());
        eventually("the neighbour is known", is_known).await;
    }

    /// Binds a pod to the node.
    pub fn bind(&self, name: &str, mut spec: Value) -> String {
        spec["nodeName"] = json!("n1");
        if spec["terminationGracePeriodSeconds"].is_null() {
            spec["terminationGracePeriodSeconds"] = json!(2);
        }
        let path = format!("/api/v1/namespaces/ns/pods/{name}");
        let pod = json!({"kind": "Pod", "apiVersion": "v1", "spec": spec, "status": {"phase": "Pending"},
            "metadata": {"name": name, "uid": format!("uid-{name}"), "generation": 1, "labels": {"app": name}}});
        self.api.put(&path, pod);
        path
    }

    pub async fn ready(&self, path: &str) -> Value {
        self.api.wait(path, |p| p.is_some_and(|p| is_true(p, "Ready"))).await.unwrap()
    }

    /// Waits until the script of a container has printed `up`. Ready only means that its shell was executed.
    pub async fn script_is_up(&self, pod: &str, container: &str, restarts: u32) {
        let log = self.dir.join(format!("logs/ns_{pod}_uid-{pod}/{container}/{restarts}.log"));
        let has_line = || std::fs::read_to_string(&log).is_ok_and(|text| text.contains(" stdout F up\n"));
        eventually("the script has printed up", has_line).await;
    }

    /// Begins the deletion of a pod, with a grace period of 30 s. Even a pod that has ended stays until the agent removes
    /// it, so that its removal shows that the agent has cleaned up.
    pub fn delete(&self, path: &str) {
        let now = jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
        self.api.edit(path, |pod| {
            pod["metadata"]["deletionTimestamp"] = json!(now);
            pod["metadata"]["deletionGracePeriodSeconds"] = json!(30);
        });
    }

    /// Kills the main process of the pod's first container from outside.
    pub fn kill(&self, pod: &Value) {
        let status = self.runtime.as_ref().unwrap().container(&container_id(pod)).expect("known");
        let pid = rustix::process::Pid::from_raw(status.pid as i32).expect("it runs");
        rustix::process::kill_process(pid, rustix::process::Signal::KILL).expect("it runs");
    }

    pub async fn exec(&self, pod: &Value, script: &str) -> String {
        let id = container_id(pod);
        let command = ["sh", "-c", script].map(str::to_owned).to_vec();
        let done = self
            .runtime
            .as_ref()
            .unwrap()
            .exec_sync(&id, command, Duration::from_secs(60), 1 << 20)
            .await
            .expect("exec");
        String::from_utf8_lossy(&done.stdout).into_owned() + &String::from_utf8_lossy(&done.stderr)
    }
}

/// Polls a condition that no event reports.
pub async fn eventually(what: &str, is: impl Fn() -> bool) {
    wait::until_async(what, async || is()).await;
}

pub fn container_id(pod: &Value) -> String {
    let id = pod["status"]["containerStatuses"][0]["containerID"].as_str().expect("containerID");
    id.split_once("://").expect("prefix").1.to_owned()
}

pub fn is_true(object: &Value, condition: &str) -> bool {
    let conditions = object["status"]["conditions"].as_array();
    conditions.is_some_and(|c| c.iter().any(|c| c["type"] == condition && c["status"] == "True"))
}

pub fn phase(object: Option<&Value>) -> &str {
    object.and_then(|o| o["status"]["phase"].as_str()).unwrap_or_default()
}

/// Returns a container that runs `script` in a shell.
pub fn shell(name: &str, script: &str) -> Value {
    json!({"name": name, "image": "busybox", "imagePullPolicy": "IfNotPresent", "command": ["sh", "-c", script],
        "terminationMessagePath": "/dev/termination-log"})
}

pub fn free_port() -> u16 {
    ports::free_address().port()
}

/// The CA of a cluster.
struct Authority {
    pem: String,
    issuer: rcgen::Issuer<'static, rcgen::KeyPair>,
}

/// All nodes of a test belong to the same cluster.
static AUTHORITY: std::sync::LazyLock<Authority> = std::sync::LazyLock::new(Authority::new);

impl Authority {
    fn new() -> Authority {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut ca = rcgen::CertificateParams::new(vec![]).unwrap();
        ca.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let pem = ca.self_signed(&key).unwrap().pem();
        Authority { pem, issuer: rcgen::Issuer::new(ca, key) }
    }

    /// Issues a certificate. Returns certificate and key as PEM.
    fn issue(&self, user: &str, group: &str, address: &[&str]) -> (String, String) {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut params =
            rcgen::CertificateParams::new(address.iter().map(|a| (*a).to_owned()).collect::<Vec<_>>())
                .unwrap();
        params.distinguished_name.push(rcgen::DnType::CommonName, user);
        params.distinguished_name.push(rcgen::DnType::OrganizationName, group);
        (params.signed_by(&key, &self.issuer).unwrap().pem(), key.serialize_pem())
    }

    /// Returns the identities of an agent's server, and of the API server as its client.
    fn identities(&self) -> (ServingIdentity, (String, String)) {
        let (cert_pem, key_pem) = self.issue("system:node:n1", "system:nodes", &["127.0.0.1"]);
        let serving = ServingIdentity { cert_pem, key_pem: key_pem.into(), client_ca_pem: self.pem.clone() };
        (serving, self.issue("kube-apiserver-kubelet-client", "kubeadm:cluster-admins", &[]))
    }
}

/// Returns the Node of an agent that listens on this port of the machine.
pub fn neighbour(port: u16) -> Value {
    let status = json!({"addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": port}},
        "nodeInfo": {"containerRuntimeVersion": "trireme://0.3.0"}});
    json!({"kind": "Node", "apiVersion": "v1", "metadata": {"name": "n2"}, "status": status})
}

/// Returns API server endpoints with the credentials of a node.
pub fn endpoints(urls: &[String]) -> watch::Receiver<client::Endpoints> {
    let (certificate, key) = AUTHORITY.issue("system:node:n1", "system:nodes", &[]);
    let identity = Some((certificate, key.into()));
    let urls = urls.to_vec();
    let ca_pem = AUTHORITY.pem.clone();
    watch::channel(client::Endpoints { urls, ca_pem, identity, token: None, ..Default::default() }).1
}

/// Returns certificate and key of an API server as PEM.
pub fn server_identity() -> (String, String) {
    AUTHORITY.issue("kube-apiserver", "", &["kubernetes.default.svc"])
}

/// Returns the other nodes in `api`, accessed with a node's certificate.
pub fn follow_neighbours(api: &FakeApi) -> Arc<agent::Neighbours> {
    let neighbours = Arc::new(agent::Neighbours::new(endpoints(&[])));
    let nodes = client::Cache::start(kube::Api::all(api.client()));
    tokio::spawn(neighbours.clone().follow("n1".to_owned(), nodes));
    neighbours
}

pub fn busybox_archive(image: &str, ballast: usize) -> Vec<u8> {
    let program = std::fs::read(debian::busybox()).expect("busybox");
    let applets = [
        "sh", "cat", "echo", "id", "sleep", "env", "hostname", "stat", "nc", "ls", "kill", "ps", "test",
        "trap", "touch",
    ];
    let layer = tar_of(|tar| {
        add(tar, "bin/busybox", 0o755, &program);
        if ballast > 0 {
            add(tar, "ballast", 0o644, &vec![1; ballast]);
        }
        for applet in applets {
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(tar::EntryType::Symlink);
            header.set_size(0);
            header.set_mode(0o777);
            tar.append_link(&mut header, format!("bin/{applet}"), "busybox").unwrap();
        }
    });
    let digest = |bytes: &[u8]| hex::encode(sha2::Sha256::digest(bytes));
    let config = json!({"architecture": "amd64", "os": "linux", "config": {"Env": ["PATH=/bin"], "Cmd": ["sh"]},
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{}", digest(&layer))]}});
    let config = config.to_string().into_bytes();
    let name = format!("{}.json", digest(&config));
    let manifest =
        json!([{"Config": name, "RepoTags": [format!("{image}:latest")], "Layers": ["a/layer.tar"]}]);
    tar_of(|tar| {
        add(tar, "a/layer.tar", 0o644, &layer);
        add(tar, &name, 0o644, &config);
        add(tar, "manifest.json", 0o644, manifest.to_string().as_bytes());
    })
}

fn tar_of(fill: impl FnOnce(&mut tar::Builder<Vec<u8>>)) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    fill(&mut builder);
    builder.into_inner().unwrap()
}

fn add(tar: &mut tar::Builder<Vec<u8>>, path: &str, mode: u32, data: &[u8]) {
    let mut header = tar::Header::new_gnu();
    header.set_size(data.len() as u64);
    header.set_mode(mode);
    header.set_cksum();
    tar.append_data(&mut header, path, data).unwrap();
}
