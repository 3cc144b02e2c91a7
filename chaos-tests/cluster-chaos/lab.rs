//! The cluster under test. All its files are in memory: one directory with a file system image for each host.

use std::fs::File;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use faults::LocalCluster;
use faults::fault::is_server;
use faults::local_cluster::Program;
use faults::programs::output;
use faults::schedule::Hosts;

const SERVERS: u8 = 3;
const NODES: u8 = 3;
/// Sizes of the disks, in MiB. A node has disk pressure with less than 1 GiB free, and a server refuses the backups of
/// volumes with less than about 800 MiB. The images are sparse.
const SERVER_DISK: u64 = 1536;
const NODE_DISK: u64 = 3072;
const VOLUME_DISK: u64 = 32;

/// The key protects nothing: it is 32 zeros.
const ENCRYPTION: &str = "\
apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
- resources: [secrets, widgets.chaos.example]
  providers:
  - aesgcm: {keys: [{name: zeros, secret: MDAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDA=}]}
";

const WITNESS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/witness"));
const MACHINE: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/machine"));

pub fn hosts() -> Hosts {
    Hosts::numbered(SERVERS, NODES)
}

/// Returns the path of a file beside the cluster's data directory.
pub fn beside(cluster: &LocalCluster, name: &str) -> PathBuf {
    cluster.root.with_file_name(name)
}

/// Mounts the image of a host's disk at its data directory below `root`.
pub fn mount_disk(root: &Path, host: &str) -> Result<()> {
    let image = root.with_file_name(format!("{host}.img"));
    output(Command::new("mount").args(["-o", "loop,noatime"]).arg(image).arg(root.join(host))).map(drop)
}

/// Runs `trireme local up`, which starts all daemons that do not run.
pub fn up(program: &Program, root: &Path, options: &[String]) -> Result<()> {
    let mut command = program.command();
    command.env("TRIREME_CACHE_DIR", root.join("run")).env("TRIREME_EGRESS", "false");
    output(command.args(["local", "up", "--data-dir"]).arg(root).args(options)).map(drop)
}

/// Directory of a run, and everything that it has started. Removed when dropped.
pub struct Lab {
    dir: PathBuf,
    /// The program under test.
    program: PathBuf,
    /// Loop device for a volume.
    pub device: String,
}

impl Lab {
    pub fn create(program: &Path) -> Result<Lab> {
        let dir = PathBuf::from(format!("/var/tmp/trireme-chaos-{}", &uuid::Uuid::new_v4().to_string()[..8]));
        std::fs::create_dir(&dir).with_context(|| format!("create {}", dir.display()))?;
        let mut lab = Lab { dir: dir.clone(), program: program.to_owned(), device: String::new() };
        output(Command::new("mount").args(["-t", "tmpfs", "-o", "size=12g,mode=700", "chaos"]).arg(&dir))?;
        for name in ["witness/records", "witness/identities", "witness/tokens", "cluster/run"] {
            std::fs::create_dir_all(dir.join(name))?;
        }
        for (name, content) in [("witness/program", WITNESS), ("machine.so", MACHINE)] {
            std::fs::write(dir.join(name), content)?;
            std::fs::set_permissions(dir.join(name), std::fs::Permissions::from_mode(0o755))?;
        }
        std::os::unix::fs::symlink(program, dir.join("program"))?;
        for host in hosts().all() {
            let image = lab.image(&host, if is_server(&host) { SERVER_DISK } else { NODE_DISK })?;
            output(
                Command::new("mkfs.ext4")
                    .args(["-q", "-m", "0", "-J", "size=16", "-E", "assume_storage_prezeroed=1"])
                    .arg(image),
            )?;
            std::fs::create_dir(lab.root().join(&host))?;
            mount_disk(&lab.root(), &host)?;
            std::fs::write(lab.root().join(format!("run/{host}.yaml.clock")), 0_i64.to_ne_bytes())?;
        }
        let image = lab.image("volume", VOLUME_DISK)?;
        lab.device = output(Command::new("losetup").args(["--find", "--show"]).arg(image))?.trim().to_owned();
        Ok(lab)
    }

    fn image(&self, name: &str, mebibytes: u64) -> Result<PathBuf> {
        let path = self.dir.join(format!("{name}.img"));
        File::create(&path)?.set_len(mebibytes << 20)?;
        Ok(path)
    }

    fn root(&self) -> PathBuf {
        self.dir.join("cluster")
    }

    /// Returns the directory that all containers have at `$WITNESS`.
    pub fn shared(&self) -> PathBuf {
        self.dir.join("witness")
    }

    /// Starts the cluster with `program`.
    pub fn start(&self, program: &Path, encrypts_widgets: bool, has_site: bool) -> Result<LocalCluster> {
        let environment = vec![
            ("LD_PRELOAD".to_owned(), self.dir.join("machine.so").into()),
            ("NO_COLOR".to_owned(), "1".into()),
        ];
        let program = Program { path: program.to_owned(), environment };
        let mut options = vec![
            format!("--port={}", test_support::ports::free_address().port()),
            format!("--servers={SERVERS}"),
            format!("--nodes={NODES}"),
            format!("--mount={0}:{0}", self.shared().display()),
            // By default, a node takes no pods for 5 minutes after its disk was full.
            "--agent-arg=--eviction-pressure-transition-period=10s".to_owned(),
        ];
        if encrypts_widgets {
            let path = self.dir.join("encryption.yaml");
            std::fs::write(&path, ENCRYPTION)?;
            options.push(format!("--server-arg=--encryption-provider-config={}", path.display()));
        }
        if has_site {
            // The tests cannot rely on WireGuard in the kernel.
            options.push("--agent-arg=--allow-unencrypted-external-traffic".to_owned());
        }
        up(&program, &self.root(), &options)?;
        LocalCluster::open(&self.root(), program)
    }

    /// Copies the logs of the daemons and the records of the applications to `dir`.
    pub fn keep_logs(&self, dir: &Path) -> Result<()> {
        if dir.exists() {
            std::fs::remove_dir_all(dir)?;
        }
        std::fs::create_dir_all(dir)?;
        output(
            Command::new("cp")
                .arg("-r")
                .arg(self.root().join("log"))
                .arg(self.shared().join("records"))
                .arg(dir),
        )
        .map(drop)
    }

    fn remove(&self) -> Result<()> {
        let down = ["local", "down", "--grace-period=0", "--data-dir"];
        let mut results = vec![output(Command::new(&self.program).args(down).arg(self.root()))];
        if !self.device.is_empty() {
            results.push(output(Command::new("losetup").args(["--detach", &self.device])));
        }
        results.push(output(Command::new("umount").arg("--lazy").arg(&self.dir)));
        std::fs::remove_dir(&self.dir)?;
        results.into_iter().try_for_each(|result| result.map(drop))
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if let Err(error) = self.remove() {
            eprintln!("chaos-tests: removing {} failed: {error:#}", self.dir.display());
        }
    }
}
