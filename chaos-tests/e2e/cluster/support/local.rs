//! Cluster under test, started by `trireme local up` and removed at the end, also after a failure.

use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Instant;

use rustix::process::Signal;

use test_support::termination::terminate;

/// Running cluster. Stopped and removed when dropped, unless `TRIREME_KEEP` is set.
pub struct Cluster {
    /// Files of the test; the cluster's data directory is one of them.
    dir: tempfile::TempDir,
    /// Port of the API on the host's loopback address.
    pub port: u16,
    /// The program that starts and stops it.
    program: PathBuf,
    /// User and group of that program, if they are not those of the test.
    user: Option<u32>,
}

/// Port of the test's registry on the host's loopback address.
pub const REGISTRY_PORT: u16 = 15000;

/// Port of a registry with the same images that requires a password.
pub const PRIVATE_REGISTRY_PORT: u16 = 15001;

/// The program under test.
pub fn program() -> Command {
    Command::new(env!("CARGO_BIN_EXE_trireme"))
}

/// The program of local clusters: `$TRIREME_CLUSTER_PROGRAM`, to try a test with another release, or the one under test.
pub fn cluster_program() -> PathBuf {
    std::env::var_os("TRIREME_CLUSTER_PROGRAM")
        .map_or_else(|| env!("CARGO_BIN_EXE_trireme").into(), PathBuf::from)
}

impl Cluster {
    /// Returns a cluster whose data directory the test is going to create.
    pub fn absent() -> Cluster {
        let dir = tempfile::tempdir().expect("a directory");
        Cluster { dir, port: free_port(), program: cluster_program(), user: None }
    }

    /// Runs `trireme local up` with these options, which later calls of `up` keep.
    pub fn up_with(options: &[&str]) -> Cluster {
        Cluster::up_after(cluster_program(), options, |_| {})
    }

    /// Like [`Cluster::up_with`], for any program. Calls `prepare` before anything is started.
    pub fn up_after(program: PathBuf, options: &[&str], prepare: impl FnOnce(&Cluster)) -> Cluster {
        let dir = tempfile::tempdir().expect("a directory");
        let cluster = Cluster { dir, port: free_port(), program, user: None };
        prepare(&cluster);
        let begun = Instant::now();
        let output = cluster.run_up_with(options);
        assert!(output.status.success(), "up failed: {}{}", text(&output), cluster.logs());
        println!("up to Ready: {:.2} s", begun.elapsed().as_secs_f64());
        cluster
    }

    /// Runs `trireme local up`, and all later commands, as another user.
    pub fn up_as(user: u32, options: &[&str]) -> Cluster {
        // The user may have no access to the checkout, or to root's TMPDIR.
        let is_open = |dir: &Path| dir.metadata().is_ok_and(|found| found.mode() & 0o001 != 0);
        let parent = Some(std::env::temp_dir()).filter(|dir| dir.ancestors().all(is_open));
        let dir = tempfile::tempdir_in(parent.unwrap_or_else(|| "/var/tmp".into())).expect("a directory");
        let program = dir.path().join("trireme");
        std::fs::copy(cluster_program(), &program).expect("a copy of the program");
        for path in [dir.path(), program.as_path()] {
            std::os::unix::fs::chown(path, Some(user), Some(user)).expect("the test is root");
        }
        let cluster = Cluster { dir, port: free_port(), program, user: Some(user) };
        let output = cluster.run_up_with(options);
        assert!(output.status.success(), "up failed: {}", text(&output));
        cluster
    }

    /// `trireme local up` with this cluster's data directory.
    pub fn run_up(&self) -> Output {
        self.run_up_with(&[])
    }

    fn run_up_with(&self, options: &[&str]) -> Output {
        self.up_command(options).output().expect("the program runs")
    }

    /// Returns the command `trireme local up` with these options. The daemons inherit its environment.
    pub fn up_command(&self, options: &[&str]) -> Command {
        let port = format!("--port={}", self.port);
        let [open, private] = [REGISTRY_PORT, PRIVATE_REGISTRY_PORT]
            .map(|port| format!("--insecure-registry=127.0.0.1:{port}"));
        let mut command = self.command(&[&["up", &port, &open, &private], options].concat());
        if self.user.is_none() {
            // Tests share temporary files with their pods.
            command.arg(format!("--mount={0}:{0}", std::env::temp_dir().display()));
        }
        if self.program == cluster_program() {
            // Pods must not depend on the umask, which is strict on hardened machines.
            let harden = || {
                rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
                // Nor on the limit of open files, which is low in a shell.
                let files = rustix::process::Resource::Nofile;
                let low =
                    rustix::process::Rlimit { current: Some(1024), ..rustix::process::getrlimit(files) };
                rustix::process::setrlimit(files, low)?;
                Ok(())
            };
            // SAFETY: makes only system calls.
            unsafe { command.pre_exec(harden) };
        }
        command
    }

    /// Runs `trireme` with this cluster's data directory. `up` and `down` are those of `trireme local`.
    pub fn trireme(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().expect("the program runs")
    }

    /// As [`Cluster::trireme`], but returns the command without running it.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let (first, rest) = match arguments {
            [verb @ ("up" | "down"), rest @ ..] => (vec!["local", *verb], rest),
            ["local" | "node" | "image", ..] => (arguments[..2].to_vec(), &arguments[2..]),
            _ => (arguments[..1].to_vec(), &arguments[1..]),
        };
        let mut command = Command::new(&self.program);
        command.env("TRIREME_CACHE_DIR", self.scratch("cache"));
        command.args(first).arg("--data-dir").arg(self.data_dir()).args(rest).stdin(Stdio::null());
        if let Some(user) = self.user {
            let home = self.dir.path();
            command
                .uid(user)
                .gid(user)
                .current_dir(home)
                .env_clear()
                .env("HOME", home)
                .env("TRIREME_EGRESS", "false");
        }
        command
    }

    /// Runs a command in the network namespace of a server or node.
    pub fn on(&self, host: &str, command: &[&str]) -> Output {
        let mut arguments = vec!["local", "shell", host, "--"];
        arguments.extend(command);
        self.trireme(&arguments)
    }

    pub fn kubeconfig(&self) -> PathBuf {
        self.data_dir().join("admin.kubeconfig")
    }

    /// A path for a file of the test, outside the cluster's data directory.
    pub fn scratch(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn data_dir(&self) -> PathBuf {
        self.dir.path().join("cluster")
    }

    /// Data directory of a server or node.
    pub fn host_dir(&self, host: &str) -> PathBuf {
        self.data_dir().join(host)
    }

    /// Network namespace of a server, a node, or the switch between them.
    pub fn netns(&self, host: &str) -> PathBuf {
        PathBuf::from(format!("/run/netns/{}-{host}", self.id()))
    }

    /// Process id of a server, node or the balancer, as recorded by `up`.
    pub fn pid(&self, part: &str) -> i32 {
        let record =
            std::fs::read(self.data_dir().join("run").join(format!("{part}.json"))).expect("a record");
        let record: serde_json::Value = serde_json::from_slice(&record).expect("a record is JSON");
        i32::try_from(record["pid"].as_i64().expect("a pid")).expect("a pid")
    }

    /// Kills the process of a server, node or the balancer with SIGKILL, and waits for its end.
    pub fn kill(&self, part: &str) {
        terminate(self.pid(part), Signal::KILL).unwrap_or_else(|error| panic!("cannot kill {part}: {error}"));
    }

    /// The server that leads the Raft group.
    pub fn leader(&self) -> String {
        let shown = text(&self.trireme(&["status"]));
        let line = shown.lines().find(|line| line.split_whitespace().nth(3) == Some("leader"));
        let name = line.and_then(|line| line.split_whitespace().next());
        name.unwrap_or_else(|| panic!("no leader in:\n{shown}")).to_owned()
    }

    /// Last lines of all logs, for failure messages.
    pub fn logs(&self) -> String {
        let Ok(entries) = std::fs::read_dir(self.data_dir().join("log")) else { return String::new() };
        let mut shown = String::new();
        for entry in entries.flatten() {
            let log = std::fs::read(entry.path()).unwrap_or_default();
            let log = String::from_utf8_lossy(&log).into_owned();
            let lines: Vec<&str> = log.lines().collect();
            let tail = lines[lines.len().saturating_sub(40)..].join("\n");
            shown.push_str(&format!("\n== {}\n{tail}\n", entry.path().display()));
        }
        shown
    }

    /// Runs `down --purge` and checks that no mount, control group, process or file of the cluster is left.
    pub fn down_leaves_no_trace(self) {
        let id = self.id();
        let output = self.trireme(&["down", "--purge", "--grace-period=0"]);
        assert!(output.status.success(), "down failed: {}", text(&output));
        let left = traces(&self.data_dir(), &id);
        assert!(left.is_empty(), "left on the machine: {left:#?}");
    }

    /// Deletes the directory of the running cluster, and checks that the cluster ends by itself.
    pub fn deletion_leaves_no_trace(&self) {
        let id = self.id();
        // This fails for mount points, and for files that the daemons write meanwhile.
        let remove = || {
            Command::new("rm")
                .args(["-rf", "--one-file-system"])
                .arg(self.data_dir())
                .output()
                .expect("rm runs")
        };
        remove();
        test_support::wait::until("the cluster has ended", || {
            let mut left = traces(&self.data_dir(), &id);
            left.retain(|trace| Path::new(trace) != self.data_dir());
            test_support::wait::check(left, Vec::is_empty)
        });
        let output = remove();
        assert!(output.status.success(), "{}", text(&output));
    }

    /// The name that its network namespaces and control groups begin with.
    pub fn id(&self) -> String {
        cluster_id(&self.data_dir())
    }
}

/// Returns [`Cluster::id`] of the cluster in this directory.
pub fn cluster_id(data_dir: &Path) -> String {
    let known = std::fs::read(data_dir.join("cluster.json")).expect("cluster.json");
    let known: serde_json::Value = serde_json::from_slice(&known).expect("JSON");
    format!("trireme-{}", known["id"].as_str().expect("an id"))
}

/// Returns the mounts, cgroups, processes and files that a cluster has on the machine.
pub fn traces(data_dir: &Path, id: &str) -> Vec<String> {
    let directory = data_dir.display().to_string();
    let mut found = processes_that_mention(&directory);
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").expect("the mount table");
    found.extend(
        mounts.lines().filter(|line| line.contains(&directory) || line.contains(id)).map(str::to_owned),
    );
    let mut paths = find_cgroups(id);
    paths.extend([
        data_dir.to_owned(),
        format!("/run/{id}").into(),
        format!("/run/netns/{id}-switch").into(),
    ]);
    found.extend(paths.iter().filter(|path| path.exists()).map(|path| path.display().to_string()));
    found
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if !self.data_dir().exists() {
            return;
        }
        if std::thread::panicking() {
            eprintln!("{}", self.logs());
        }
        if std::env::var_os("TRIREME_KEEP").is_none() {
            let output = self.trireme(&["down", "--purge", "--grace-period=0"]);
            if !output.status.success() {
                eprintln!("down failed: {}", text(&output));
            }
        }
    }
}

/// Standard output and standard error of a command.
pub fn text(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

pub fn free_port() -> u16 {
    test_support::ports::free_address().port()
}

fn find_cgroups(name: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut folders = vec![PathBuf::from("/sys/fs/cgroup")];
    for _depth in 0..2 {
        let entries =
            folders.drain(..).filter_map(|folder| std::fs::read_dir(folder).ok()).flatten().flatten();
        let next: Vec<PathBuf> = entries.map(|entry| entry.path()).filter(|path| path.is_dir()).collect();
        found.extend(next.iter().filter(|path| path.file_name().is_some_and(|file| file == name)).cloned());
        folders = next;
    }
    found
}

fn processes_that_mention(what: &str) -> Vec<String> {
    let entries = std::fs::read_dir("/proc").expect("/proc").flatten();
    let lines = entries.filter_map(|entry| std::fs::read(entry.path().join("cmdline")).ok());
    let shown = lines.map(|line| String::from_utf8_lossy(&line).replace('\0', " "));
    shown.filter(|line| line.contains(what)).collect()
}
