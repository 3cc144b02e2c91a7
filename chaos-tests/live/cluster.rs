//! Cluster under test: started with `trireme local up`, each server's data on a small file system of its own. Removed at the
//! end.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use parking_lot::Mutex;
use rustix::process::Signal;
use serde_json::Value;

use super::connection::Credentials;
use super::workload::ClusterEndpoints;

/// Number of servers.
pub const SERVERS: u64 = 3;
/// Size of each server's file system.
const DISK_BYTES: u64 = 384 << 20;
/// File that fills a disk.
const BALLAST: &str = "ballast";

/// Running cluster. Stopped and removed when dropped.
pub struct LiveCluster {
    program: Mutex<PathBuf>,
    /// Directory of the disk images and of the cluster's data.
    folder: PathBuf,
    port: u16,
    id: String,
}

impl LiveCluster {
    /// Starts the servers, with a file system for each if `disks` is set.
    ///
    /// # Errors
    /// A command failed; contains its output.
    pub fn start(program: &Path, folder: &Path, disks: bool) -> Result<LiveCluster, String> {
        let port = test_support::ports::free_address();
        let program = Mutex::new(program.to_owned());
        let folder = folder.to_owned();
        let mut cluster = LiveCluster { program, folder, port: port.port(), id: String::new() };
        if disks {
            for server in 1..=SERVERS {
                cluster.make_disk(server)?;
            }
        }
        cluster.up()?;
        let known = std::fs::read(cluster.data().join("cluster.json")).map_err(|e| e.to_string())?;
        let known: Value = serde_json::from_slice(&known).map_err(|e| e.to_string())?;
        cluster.id = known["id"].as_str().unwrap_or_default().to_owned();
        Ok(cluster)
    }

    /// Sets the program with which [`LiveCluster::up`] starts stopped servers.
    pub fn set_program(&self, program: &Path) {
        program.clone_into(&mut self.program.lock());
    }

    fn data(&self) -> PathBuf {
        self.folder.join("cluster")
    }

    /// Returns the path of the administrator's kubeconfig.
    #[must_use]
    pub fn kubeconfig(&self) -> PathBuf {
        self.data().join("admin.kubeconfig")
    }

    /// Data directory of a server, the mount point of its file system.
    #[must_use]
    pub fn disk(&self, server: u64) -> PathBuf {
        self.data().join(format!("server-{server}"))
    }

    fn make_disk(&self, server: u64) -> Result<(), String> {
        let image = self.folder.join(format!("disk-{server}"));
        let target = self.disk(server);
        let text = |e: std::io::Error| format!("{}: {e}", image.display());
        std::fs::create_dir_all(&target).map_err(text)?;
        File::create(&image).and_then(|file| file.set_len(DISK_BYTES)).map_err(text)?;
        run(Command::new("mkfs.ext4").args(["-q", "-F", "-m", "0"]).arg(&image))?;
        run(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(&target))
    }

    /// Runs `trireme local up`, which starts all stopped servers.
    ///
    /// # Errors
    /// `up` failed; contains its output.
    pub fn up(&self) -> Result<(), String> {
        let mut command = Command::new(&*self.program.lock());
        command.args(["local", "up", "--data-dir"]).arg(self.data()).env("TRIREME_EGRESS", "false");
        run(command.args([&format!("--port={}", self.port), &format!("--servers={SERVERS}"), "--nodes=0"]))
    }

    /// Returns the endpoints of the cluster.
    ///
    /// # Errors
    /// The kubeconfig cannot be used.
    pub fn endpoints(&self) -> Result<ClusterEndpoints, String> {
        let credentials = Credentials::read(&self.kubeconfig())?;
        let servers = (1..=SERVERS).map(|server| SocketAddr::from((address(server), 6443))).collect();
        let netns = Path::new("/run/netns").join(self.netns("switch"));
        Ok(ClusterEndpoints { credentials, servers, netns })
    }

    fn netns(&self, host: &str) -> String {
        format!("trireme-{}-{host}", self.id)
    }

    fn pid(&self, server: u64) -> Result<libc::pid_t, String> {
        let path = self.data().join("run").join(format!("server-{server}.json"));
        let record = std::fs::read(&path).map_err(|e| format!("{}: {e}", path.display()))?;
        let record: Value = serde_json::from_slice(&record).map_err(|e| e.to_string())?;
        let pid = record["pid"].as_i64().and_then(|pid| libc::pid_t::try_from(pid).ok());
        pid.filter(|pid| *pid > 1).ok_or_else(|| format!("{} contains no process id", path.display()))
    }

    /// Sends a signal to a server.
    ///
    /// # Errors
    /// The server is not running.
    pub fn signal(&self, server: u64, signal: libc::c_int) -> Result<(), String> {
        let pid = self.pid(server)?;
        // SAFETY: a plain system call.
        match unsafe { libc::kill(pid, signal) } {
            0 => Ok(()),
            _ => Err(format!("signal {signal} to server-{server}: {}", std::io::Error::last_os_error())),
        }
    }

    /// Sends a signal to a server, and waits for its end: [`LiveCluster::up`] does not start one that is still stopping.
    ///
    /// # Errors
    /// The server is not running, or does not end.
    pub fn terminate(&self, server: u64, signal: Signal) -> Result<(), String> {
        test_support::termination::terminate(self.pid(server)?, signal)
            .map_err(|error| format!("{signal:?} to server-{server}: {error}"))
    }

    /// Starts or stops dropping all packets from one server to another: a permanent neighbour entry sends them to an
    /// unused MAC address, without an error for the sender.
    ///
    /// # Errors
    /// `ip` failed.
    pub fn drop_packets(&self, from: u64, to: u64, enable: bool) -> Result<(), String> {
        // Not `ip -n`: it remounts the root directory, which fails if that is not a mount point.
        let mut command = Command::new("nsenter");
        let netns = self.netns(&format!("server-{from}"));
        let to = address(to).to_string();
        command.arg(format!("--net=/run/netns/{netns}"));
        command.args(["ip", "neigh", if enable { "replace" } else { "del" }, &to, "dev", "eth0"]);
        if enable {
            command.args(["lladdr", "02:00:00:00:00:01", "nud", "permanent"]);
        }
        run(&mut command)
    }

    /// Allocates all free blocks of a server's disk, or frees them.
    ///
    /// # Errors
    /// The file that fills the disk cannot be created or removed.
    pub fn fill_disk(&self, server: u64, fill: bool) -> Result<(), String> {
        let path = self.disk(server).join(BALLAST);
        if !fill {
            return std::fs::remove_file(&path).map_err(|e| format!("{}: {e}", path.display()));
        }
        let file = File::create(&path).map_err(|e| format!("{}: {e}", path.display()))?;
        let mut at = 0;
        let mut size = libc::off_t::from(1 << 27);
        while size >= 4096 {
            // SAFETY: the descriptor is open.
            match unsafe { libc::fallocate(file.as_raw_fd(), 0, at, size) } {
                0 => at += size,
                _ => size /= 2,
            }
        }
        Ok(())
    }

    /// Freezes a server's file system, or thaws it.
    ///
    /// # Errors
    /// `fsfreeze` failed.
    pub fn freeze_disk(&self, server: u64, freeze: bool) -> Result<(), String> {
        let action = if freeze { "--freeze" } else { "--unfreeze" };
        run(Command::new("fsfreeze").arg(action).arg(self.disk(server)))
    }

    /// Last lines of the servers' logs.
    #[must_use]
    pub fn logs(&self) -> String {
        let mut shown = String::new();
        for server in 1..=SERVERS {
            let path = self.data().join("log").join(format!("server-{server}.log"));
            let log = std::fs::read_to_string(path).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let tail = lines[lines.len().saturating_sub(25)..].join("\n");
            shown.push_str(&format!("\n== server-{server}\n{tail}\n"));
        }
        shown
    }

    fn end(&self) -> Result<(), String> {
        for server in 1..=SERVERS {
            // Frozen and stopped servers cannot exit. Errors are expected for the others.
            drop(self.freeze_disk(server, false));
            drop(self.signal(server, libc::SIGCONT));
        }
        run(Command::new(&*self.program.lock())
            .args(["local", "down", "--purge", "--grace-period=0", "--data-dir"])
            .arg(self.data()))?;
        for server in 1..=SERVERS {
            // `down` leaves disks that it did not mount. This one may never have been mounted.
            drop(run(Command::new("umount").arg(self.disk(server))));
        }
        std::fs::remove_dir_all(&self.folder).map_err(|e| format!("{}: {e}", self.folder.display()))
    }
}

impl Drop for LiveCluster {
    fn drop(&mut self) {
        if let Err(error) = self.end() {
            eprintln!("chaos-tests: removing the cluster failed: {error}");
        }
    }
}

/// Address that `trireme local up` assigns to a server.
fn address(server: u64) -> Ipv4Addr {
    Ipv4Addr::new(10, 200, 0, 10 + server as u8)
}

fn run(command: &mut Command) -> Result<(), String> {
    let output = command.stdin(Stdio::null()).output().map_err(|e| format!("{command:?}: {e}"))?;
    let printed = || [&output.stdout[..], &output.stderr[..]].concat();
    match output.status.success() {
        true => Ok(()),
        false => Err(format!("{command:?}: {}", String::from_utf8_lossy(&printed()).trim())),
    }
}
