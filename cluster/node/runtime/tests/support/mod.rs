//! A runtime in a temporary root, with a busybox image made from Debian's busybox-static.

pub mod mounts;
pub mod registry;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use runtime::*;
use test_support::wait;

pub use test_support::debian;
pub use test_support::traces;

pub const BUSYBOX: &str = "docker.io/library/busybox:latest";
/// Maximum number of bytes that `exec_sync` keeps per stream.
pub const MAX_OUTPUT: u64 = 16 << 20;
const APPLETS: &[&str] = &[
    "sh",
    "ls",
    "cat",
    "echo",
    "id",
    "sleep",
    "true",
    "false",
    "env",
    "hostname",
    "stat",
    "touch",
    "mkdir",
    "mount",
    "wc",
    "head",
    "dd",
    "tty",
    "stty",
    "ps",
    "kill",
    "mknod",
    "test",
    "seq",
    "tail",
    "grep",
    "ip",
    "nproc",
    "ulimit",
    "tr",
    "cut",
    "rm",
    "readlink",
    "nc",
    "wget",
    "cp",
    "ln",
    "umount",
    "pivot_root",
    "chmod",
];

/// Runtime with its own root directory and cgroup. Dropping it ends everything that it has started.
pub struct Fixture {
    runtime: Option<Arc<Runtime>>,
    pub root: PathBuf,
    pub cgroup: String,
    _dir: tempfile::TempDir,
}

impl Drop for Fixture {
    fn drop(&mut self) {
        Runtime::purge(&self.root, &self.cgroup).expect("purge");
    }
}

pub fn config(root: &Path, cgroup: &str) -> RuntimeConfig {
    RuntimeConfig {
        root: root.to_path_buf(),
        shim_exe: env!("CARGO_BIN_EXE_runtime-shim").into(),
        cgroup_parent: cgroup.to_owned(),
        ..RuntimeConfig::default()
    }
}

pub fn unique(name: &str) -> String {
    format!("trireme-test-{}-{name}", std::process::id())
}

impl Fixture {
    pub async fn new(name: &str) -> Fixture {
        let dir = tempfile::tempdir().expect("tempdir");
        let root = dir.path().join("root");
        let cgroup = unique(name);
        let runtime = Runtime::open(config(&root, &cgroup)).await.expect("open");
        Fixture { runtime: Some(runtime), root, cgroup, _dir: dir }
    }

    pub fn runtime(&self) -> &Arc<Runtime> {
        self.runtime.as_ref().expect("open")
    }

    /// Drops the handle, as the death of the agent does: lock and connections are released.
    pub async fn drop_runtime(&mut self) {
        let weak = Arc::downgrade(&self.runtime.take().expect("open"));
        wait_for(|| weak.strong_count() == 0).await;
        wait_until_unlocked(&self.root).await;
    }

    /// Continues with another handle to the same root.
    pub fn adopt(&mut self, runtime: Arc<Runtime>) {
        self.runtime = Some(runtime);
    }

    pub async fn reopen(&mut self) {
        self.runtime = Some(Runtime::open(config(&self.root, &self.cgroup)).await.expect("open again"));
    }

    /// Returns the runtime's processes, mounts and files on this machine.
    pub fn traces(&self) -> traces::Traces {
        traces::Traces::of(&self.root, &self.cgroup)
    }

    /// Creates a fixture with the busybox image, imported from a docker-save archive.
    pub async fn with_busybox(name: &str) -> Fixture {
        let fixture = Fixture::new(name).await;
        let archive = fixture.root.join("busybox.tar");
        std::fs::write(&archive, docker_archive(&busybox_layer(), "busybox:latest")).expect("write");
        let images = fixture.runtime().import_archive(&archive).await.expect("import");
        assert_eq!(images[0].names, [BUSYBOX]);
        fixture
    }

    /// Imports an image that declares the volumes `/data`, with files, `/new/one` and `/other`. Returns its id.
    pub async fn import_with_volumes(&self) -> String {
        let file = tar::EntryType::Regular;
        let dir = tar::EntryType::Directory;
        let data = tar_of(&[
            ("data/", dir, 0o1777, "", b""),
            ("data/inner/file", file, 0o640, "", b"from the image"),
            ("other/", dir, 0o755, "", b""),
        ]);
        let archive = self.root.join("volumes.tar");
        let volumes = ["/data", "/new/one", "/other"];
        let image = docker_archive_with_volumes(&[&busybox_layer(), &data], "volumes", &volumes);
        std::fs::write(&archive, image).expect("write");
        self.runtime().import_archive(&archive).await.expect("import").remove(0).id
    }

    pub async fn sandbox(&self, id: &str) -> Sandbox {
        self.runtime().create_sandbox(self.sandbox_spec(id)).await.expect("sandbox")
    }

    pub fn sandbox_spec(&self, id: &str) -> SandboxSpec {
        SandboxSpec {
            id: id.into(),
            name: id.into(),
            namespace: "default".into(),
            hostname: format!("{id}-host"),
            log_dir: self.root.join("logs"),
            ..SandboxSpec::default()
        }
    }

    pub fn spec(&self, name: &str, script: &str) -> ContainerSpec {
        ContainerSpec {
            name: name.into(),
            image_id: BUSYBOX.into(),
            command: vec!["/bin/sh".into(), "-c".into(), script.into()],
            log_path: self.root.join(format!("logs/{name}.log")),
            ..ContainerSpec::default()
        }
    }

    /// Creates and starts a container.
    pub async fn start(&self, sandbox: &str, spec: ContainerSpec) -> String {
        let id = self.runtime().create_container(sandbox, spec).await.expect("create");
        self.runtime().start_container(&id).await.expect("start");
        id
    }

    /// Waits until the container has exited, and returns its status.
    pub async fn wait_for_exit(&self, id: &str) -> ContainerStatus {
        let mut events = self.runtime().events();
        let wait = async {
            loop {
                let status = self.runtime().container(id).expect("known");
                if status.state == ContainerState::Exited {
                    return status;
                }
                events.recv().await.expect("event");
            }
        };
        tokio::time::timeout(Duration::from_secs(60), wait).await.expect("container ends in time")
    }

    /// Runs a container until it exits. Returns its output and exit code.
    pub async fn run(&self, sandbox: &str, spec: ContainerSpec) -> (String, i32) {
        let log = spec.log_path.clone();
        let id = self.start(sandbox, spec).await;
        let status = self.wait_for_exit(&id).await;
        let text = log_text(&log);
        self.runtime().remove_container(&id).await.expect("remove");
        std::fs::remove_file(log).expect("log");
        (text, status.exit_code.expect("exit code"))
    }

    /// Runs a command in a running container and returns its output.
    pub async fn exec(&self, id: &str, script: &str) -> ExecOut {
        let cmd = ["/bin/sh", "-c", script].map(str::to_owned).to_vec();
        let done =
            self.runtime().exec_sync(id, cmd, Duration::from_secs(60), MAX_OUTPUT).await.expect("exec");
        ExecOut {
            code: done.exit_code,
            out: String::from_utf8_lossy(&done.stdout).into_owned(),
            err: String::from_utf8_lossy(&done.stderr).into_owned(),
        }
    }
}

/// A child process of another test has the lock of a dropped runtime, too, until it executes its program.
pub async fn wait_until_unlocked(root: &Path) {
    let lock = std::fs::File::open(root.join("lock")).expect("the lock file");
    wait_for(|| lock.try_lock().is_ok()).await;
    lock.unlock().expect("unlock");
}

/// Polls a condition that no event reports, with a deadline.
pub async fn wait_for(mut done: impl FnMut() -> bool) {
    wait_for_async(|| std::future::ready(done())).await;
}

pub async fn wait_for_async<F: Future<Output = bool>>(mut done: impl FnMut() -> F) {
    wait::until_async("the condition is met", async || done().await).await;
}

/// Kills a process that this test has started.
pub fn kill(pid: u32) {
    signal(pid, libc::SIGKILL);
}

/// Sends a signal to a process that this test has started.
pub fn signal(pid: u32, signal: i32) {
    // SAFETY: no memory is passed.
    assert_eq!(unsafe { libc::kill(pid as i32, signal) }, 0);
}

#[derive(Debug, PartialEq)]
pub struct ExecOut {
    pub code: i32,
    pub out: String,
    pub err: String,
}

/// Returns the text of a CRI log file, without timestamps and tags.
pub fn log_text(path: &Path) -> String {
    let text = std::fs::read_to_string(path).expect("log");
    text.lines().map(|line| line.splitn(4, ' ').nth(3).expect("four fields").to_owned() + "\n").collect()
}

pub fn tar_of(entries: &[(&str, tar::EntryType, u32, &str, &[u8])]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (path, kind, mode, link, data) in entries {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(*kind);
        header.set_mode(*mode);
        header.set_size(data.len() as u64);
        header.set_path(path).expect("path");
        if !link.is_empty() {
            header.set_link_name(link).expect("link");
        }
        header.set_cksum();
        builder.append(&header, *data).expect("append");
    }
    builder.into_inner().expect("tar")
}

pub fn busybox_layer() -> Vec<u8> {
    let program = std::fs::read(debian::busybox()).expect("busybox");
    let names: Vec<String> = APPLETS.iter().map(|a| format!("bin/{a}")).collect();
    let file = tar::EntryType::Regular;
    let dir = tar::EntryType::Directory;
    let link = tar::EntryType::Symlink;
    let mut entries: Vec<(&str, tar::EntryType, u32, &str, &[u8])> = vec![
        ("bin/", dir, 0o755, "", b""),
        ("tmp/", dir, 0o1777, "", b""),
        ("etc/", dir, 0o755, "", b""),
        ("etc/passwd", file, 0o644, "", b"root:x:0:0:root:/root:/bin/sh\nweb:x:33:34:web:/srv:/bin/sh\n"),
        ("etc/group", file, 0o644, "", b"root:x:0:\nwebs:x:34:\nlogs:x:40:web\n"),
        ("bin/busybox", file, 0o755, "", &program),
        ("bin/suid-id", file, 0o4755, "", &program),
    ];
    entries.extend(names.iter().map(|name| (name.as_str(), link, 0o777, "busybox", &b""[..])));
    tar_of(&entries)
}

pub fn sha256(bytes: &[u8]) -> String {
    use sha2::Digest;
    hex::encode(sha2::Sha256::digest(bytes))
}

pub fn image_config(layer: &[u8]) -> Vec<u8> {
    image_config_of(&[layer], &[])
}

fn image_config_of(layers: &[&[u8]], volumes: &[&str]) -> Vec<u8> {
    let volumes: BTreeMap<&str, serde_json::Value> =
        volumes.iter().map(|path| (*path, serde_json::json!({}))).collect();
    let diff_ids: Vec<String> = layers.iter().map(|layer| format!("sha256:{}", sha256(layer))).collect();
    serde_json::to_vec(&serde_json::json!({
        "architecture": "amd64", "os": "linux",
        "config": {"Env": ["PATH=/bin:/usr/bin", "FROM_IMAGE=yes"], "Cmd": ["sh"], "WorkingDir": "/tmp", "User": null,
            "Volumes": volumes},
        "rootfs": {"type": "layers", "diff_ids": diff_ids},
    }))
    .expect("json")
}

/// Returns an image with one layer in the format of `docker save`.
pub fn docker_archive(layer: &[u8], name: &str) -> Vec<u8> {
    docker_archive_of(&[layer], name)
}

/// Returns an image in the format of `docker save`.
pub fn docker_archive_of(layers: &[&[u8]], name: &str) -> Vec<u8> {
    docker_archive_with_volumes(layers, name, &[])
}

/// Returns an image that declares these paths as volumes, in the format of `docker save`.
pub fn docker_archive_with_volumes(layers: &[&[u8]], name: &str, volumes: &[&str]) -> Vec<u8> {
    let config = image_config_of(layers, volumes);
    let config_name = format!("{}.json", sha256(&config));
    let names: Vec<String> = (0..layers.len()).map(|i| format!("{i}/layer.tar")).collect();
    let manifest = serde_json::to_vec(
        &serde_json::json!([{"Config": config_name, "RepoTags": [name], "Layers": names}]),
    )
    .expect("json");
    let file = tar::EntryType::Regular;
    let mut entries: Vec<(&str, tar::EntryType, u32, &str, &[u8])> =
        vec![(&config_name, file, 0o644, "", &config), ("manifest.json", file, 0o644, "", &manifest)];
    entries.extend(names.iter().zip(layers).map(|(name, layer)| (name.as_str(), file, 0o644, "", *layer)));
    tar_of(&entries)
}
