//! Ends a running cluster whose directory was deleted, because no command can find it any more. Its balancer does that.
//!
//! Invariants: only the kernel's link counts of open files prove a deletion, so a moved or unreadable directory ends nothing.
//! The parts are found by the cluster's ID, because a new cluster may have the path already. No file of the directory is removed.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};

use super::leftovers;
use crate::local_cluster::layout::{Cluster, Files, NODES_MAX, SERVERS_MAX};
use crate::local_cluster::origin::{entries, is_same};
use crate::local_cluster::{self, lock, user_namespace};
use host::process::Process;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A cluster that was moved from the path does not end.
const END_TIMEOUT: Duration = Duration::from_secs(10);

/// The open directory of a cluster, and two of its files. `rm -rf` leaves a directory that has mounts or files of other users.
struct Directory {
    root: File,
    configuration: File,
    lock: File,
    cluster: Cluster,
}

/// Starts a thread that ends the cluster in `root`, and then this process, when the directory is deleted.
pub fn watch(root: &Path) -> Result<()> {
    let mut directory = Directory::open(root).with_context(|| format!("watch {}", root.display()))?;
    let work = move || {
        while !directory.is_deleted() {
            std::thread::sleep(CHECK_INTERVAL);
        }
        tracing::warn!("the directory was deleted; ending the cluster");
        let errors = Vec::from_iter(directory.end().into_iter().filter_map(Result::err));
        errors.iter().for_each(|error| tracing::error!("cannot remove a part of the cluster: {error:#}"));
        std::process::exit(i32::from(!errors.is_empty()))
    };
    std::thread::Builder::new().name("directory".into()).spawn(work).map(drop).context("start a thread")
}

/// Waits until a deleted cluster that had this path has ended, and its ports are free.
pub fn wait_for_end(root: &Path) -> Result<()> {
    let argument = format!("\0--cluster-dir={}\0", std::path::absolute(root)?.display());
    let balancer = |dir: PathBuf| {
        let process = Process::of(dir.file_name()?.to_str()?.parse().ok()?).ok()?;
        fs::read_to_string(dir.join("cmdline")).ok()?.contains(&argument).then_some(process)
    };
    entries(Path::new("/proc"))
        .filter_map(balancer)
        .try_for_each(|found| found.exits_within(END_TIMEOUT).map(drop))
}

impl Directory {
    fn open(root: &Path) -> Result<Directory> {
        let files = Files { root: root.to_owned() };
        Ok(Directory {
            root: File::open(root)?,
            configuration: File::open(files.cluster())?,
            lock: File::open(files.lock())?,
            cluster: local_cluster::parse(&files.cluster(), &fs::read(files.cluster())?)?,
        })
    }

    /// Returns paths that follow the directory if it is moved.
    fn files(&self) -> Files {
        Files { root: PathBuf::from(format!("/proc/self/fd/{}", self.root.as_raw_fd())) }
    }

    fn is_deleted(&mut self) -> bool {
        let is_unlinked = |file: &File| file.metadata().is_ok_and(|found| found.nlink() == 0);
        if is_unlinked(&self.root) {
            return true;
        }
        if !is_unlinked(&self.configuration) {
            return false;
        }
        let files = self.files();
        match Directory::open(&files.root) {
            // `up` and `reset` replace the configuration.
            Ok(present) if present.cluster.id == self.cluster.id => {
                *self = present;
                false
            }
            Ok(_) => is_unlinked(&self.lock),
            Err(_) => is_unlinked(&self.lock) && is_absent(&files.cluster()),
        }
    }

    /// Removes all parts, also after a failure. Returns the result of each step.
    fn end(&self) -> Vec<Result<()>> {
        // A command that is still running could start further processes.
        let mut results = vec![self.lock.lock().context("wait for other commands")];
        // The cluster may have grown.
        let cluster = Cluster { servers: SERVERS_MAX, nodes: NODES_MAX, ..self.cluster.clone() };
        let name = format!("trireme-{}", cluster.id);
        let absent = Files { root: Path::new("/run").join(&name).join("deleted") };
        results.push(kill_daemons(&cluster));
        // Without cgroups, the processes of a node are found only under its own name.
        let nodes = cluster.node_hosts().filter(|node| cluster.netns_path(&node.name).exists());
        for cgroup in nodes.map(|node| cluster.cgroup_parent(&node.name)).chain([name]) {
            results.push(runtime::Runtime::purge(&absent.root, &cgroup).context("remove the containers"));
        }
        results.extend([
            super::remove_network(&cluster),
            user_namespace::kill_members(&self.root),
            self.unmount(&cluster),
        ]);
        results
    }

    /// Leaves the mounts to a new cluster in the directory, which uses them too.
    fn unmount(&self, cluster: &Cluster) -> Result<()> {
        if self.root.metadata()?.nlink() == 0 {
            return Ok(());
        }
        let files = Files { root: fs::read_link(self.files().root)? };
        let _lock = lock::take(&files)?;
        if !is_absent(&files.cluster()) {
            return Ok(());
        }
        leftovers::unmount(&files, cluster)?;
        Ok(fs::remove_file(files.lock())?)
    }
}

fn is_absent(path: &Path) -> bool {
    path.symlink_metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound)
}

/// Kills the servers and agents in the cluster's network namespaces. Their records are gone.
fn kill_daemons(cluster: &Cluster) -> Result<()> {
    let namespaces = Vec::from_iter(cluster.hosts().iter().map(|host| cluster.netns_path(&host.name)));
    let daemon = |dir: PathBuf| {
        // The identity is read first, so that a process that takes over the ID gets no signal.
        let process = Process::of(dir.file_name()?.to_str()?.parse().ok()?).ok()?;
        let line = fs::read(dir.join("cmdline")).ok()?;
        let is_daemon = matches!(line.split(|byte| *byte == 0).nth(1)?, b"server" | b"agent");
        (is_daemon && namespaces.iter().any(|path| is_same(path, &dir.join("ns/net")))).then_some(process)
    };
    let results = Vec::from_iter(
        entries(Path::new("/proc")).filter_map(daemon).map(|found| found.stop(Duration::ZERO)),
    );
    results.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn only_a_deletion_ends_a_cluster() {
        for (steps, expected) in [
            ("rm -r a", true),
            ("rm a/*", true),
            ("mv a b; rm -r b", true),
            ("cp -al a b && rm -r a", true),
            ("rm -r a && mkdir a && cp other a/cluster.json && touch a/up.lock", true),
            ("rm a/* && cp other a/cluster.json && touch a/up.lock", true),
            ("cp a/cluster.json new && mv new a/cluster.json; rm a/*", true),
            ("mv a b", false),
            ("mv a b && mkdir a && cp other a/cluster.json", false),
            ("mkdir b && mv a/* b", false),
            ("chmod 0 a/*", false),
            ("rm a/cluster.json", false),
            ("rm a/up.lock; mv a/cluster.json a/backup", false),
            ("rm a/* && echo damaged > a/cluster.json", false),
            ("cp a/cluster.json new && mv new a/cluster.json; rm a/up.lock; mv a/cluster.json b", false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let files = Files { root: dir.path().join("a") };
            fs::create_dir(&files.root).unwrap();
            fs::write(files.lock(), "").unwrap();
            for (path, id) in [(files.cluster(), "0a1b2c"), (dir.path().join("other"), "ffffff")] {
                let cluster = Cluster { id: id.into(), ..Cluster::sample() };
                fs::write(path, serde_json::to_vec(&cluster).unwrap()).unwrap();
            }
            let mut directory = Directory::open(&files.root).unwrap();
            let mut is_deleted = false;
            for step in steps.split(';') {
                assert!(!is_deleted, "{steps}");
                test_support::run(Command::new("sh").args(["-c", step]).current_dir(dir.path()));
                is_deleted = directory.is_deleted();
            }
            assert_eq!(is_deleted, expected, "{steps}");
        }
    }
}
