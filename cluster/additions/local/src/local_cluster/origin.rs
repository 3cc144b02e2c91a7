//! Directories that were copied or moved.
//!
//! Invariant: no command uses the ID, the ports or the process records of a directory that has them from another one. The
//! evidence exists in every release: the path in the configuration of the servers, and the files that running processes hold.

use std::fs;
use std::net::TcpListener;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use super::layout::{Cluster, Files};
use super::listen::Listen;
use super::lock;
use super::setup::Setup;
use host::data_dir::{self, CLUSTER_FILE};
use host::private_files;
use host::process::record::ProcessRecord;

/// Options of servers and agents that name a place to which they write. Each has a default in the data directory, or is off.
const OUTPUT_OPTIONS: [&str; 5] =
    ["--backup-target", "--log-archive", "--pod-logs-dir", "--member-record-dir", "--data-dir"];
/// The same without a default.
const AUDIT_OPTION: &str = "--audit-log-path";
/// Ports for the API of a copy: below those of outgoing connections.
const PORTS: Range<u16> = 20_000..30_000;

/// Returns the file with the directory to which the objects of a detached copy still refer.
pub fn marker(files: &Files) -> PathBuf {
    files.root.join("copied-from")
}

/// Fails if the directory has the identity of another one.
pub fn refuse_copy(files: &Files, cluster: &Cluster) -> Result<()> {
    let Some(original) = original(files, cluster) else { return Ok(()) };
    bail!(
        "{} was copied or moved from {}: `trireme local up{}` makes it a cluster of its own",
        files.root.display(),
        original.display(),
        data_dir::option(&files.root)
    )
}

/// Fails if the directory was moved under its running processes, which use the old path. Follows [`detach`].
pub fn refuse_moved(files: &Files) -> Result<()> {
    let Some(before) = previous_root(files) else { return Ok(()) };
    bail!(
        "the cluster was moved from {} while it was running: run `trireme local down{}` first",
        before.display(),
        data_dir::option(&files.root)
    )
}

/// Gives a copied or moved directory an identity of its own. Must precede any use of its namespaces or processes.
pub fn detach(root: &Path) -> Result<()> {
    let Ok(root) = root.canonicalize() else { return Ok(()) };
    let files = Files { root };
    // The caller reports a configuration that cannot be read.
    let find = || read(&files.root).and_then(|cluster| Some((original(&files, &cluster)?, cluster)));
    if find().is_none() {
        return Ok(());
    }
    ensure!(
        fs::metadata(files.cluster())?.uid() == rustix::process::geteuid().as_raw(),
        "{} was copied or moved, and belongs to another user: run the command as that user",
        files.root.display()
    );
    let _lock = lock::take(&files)?;
    let Some((original, cluster)) = find() else { return Ok(()) };
    eprintln!(
        "{} comes from {}, and becomes a cluster of its own.",
        files.root.display(),
        original.display()
    );
    if !marker(&files).exists() {
        private_files::write(&marker(&files), &serde_json::to_vec(&original)?)?;
    }
    // The configurations are the evidence, so they are removed last.
    let (mut last, mut first): (Vec<_>, Vec<_>) = entries(&files.root.join("run"))
        .partition(|path| path.extension().is_some_and(|kind| kind == "yaml"));
    last.push(files.members());
    first.push(files.kubeconfig());
    first.extend(cluster.hosts().iter().map(|host| ProcessRecord::path(&files.host(&host.name))));
    let mut own = separate(&cluster, &original, &files);
    if original.join(CLUSTER_FILE).try_exists().unwrap_or(true) {
        let is_free = |port: &u16| *port != cluster.port && TcpListener::bind(("127.0.0.1", *port)).is_ok();
        own.port =
            PORTS.map(|_| rand::random_range(PORTS)).find(is_free).context("no free port was found")?;
        first.push(files.ports());
    } else {
        own.connects_host = cluster.connects_host;
        own.listen = cluster.listen;
        own.setup = cluster.setup;
    }
    remove_own(&files, &first)?;
    private_files::write(&files.cluster(), &serde_json::to_vec_pretty(&own)?)?;
    remove_own(&files, &last)
}

fn remove_own(files: &Files, paths: &[PathBuf]) -> Result<()> {
    for path in paths {
        let dir = path.parent().unwrap_or(&files.root);
        ensure!(
            !dir.is_symlink(),
            "{} is a link, which the original may share: copy its files",
            dir.display()
        );
        runtime::remove_tree(path).with_context(|| format!("remove {}", path.display()))?;
    }
    Ok(())
}

/// Returns the options for a copy in `files` of the cluster in `original`. The caller chooses the port.
pub fn separate(cluster: &Cluster, original: &Path, files: &Files) -> Cluster {
    Cluster {
        id: hex::encode(rand::random::<[u8; 3]>()),
        gateway_secret: hex::encode(rand::random::<[u8; 16]>()).into(),
        listen: Listen::default(),
        setup: Setup { published: Vec::new(), kind_name: None, ..cluster.setup.clone() },
        // Only one cluster can be connected.
        connects_host: false,
        server_arguments: own_arguments(&cluster.server_arguments, original, files),
        agent_arguments: own_arguments(&cluster.agent_arguments, original, files),
        ..cluster.clone()
    }
}

fn own_arguments(arguments: &[String], original: &Path, files: &Files) -> Vec<String> {
    let mut own = Vec::new();
    let mut words = arguments.iter().map(String::as_str).peekable();
    while let Some(word) = words.next() {
        let separate_value = || words.next_if(|next| !next.starts_with("--")).map(|value| (word, value));
        let Some((option, value)) = word.split_once('=').or_else(separate_value) else {
            own.push(word.to_owned());
            continue;
        };
        if OUTPUT_OPTIONS.contains(&option) {
            eprintln!("The option {option}={value} of the original is left out.");
            continue;
        }
        let path = if option == AUDIT_OPTION && value != "-" {
            eprintln!("The audit log is {}.", files.log("audit").display());
            files.log("audit")
        } else {
            let copied = Path::new(value).strip_prefix(original).ok().map(|inner| files.root.join(inner));
            copied.filter(|path| path.exists()).unwrap_or_else(|| value.into())
        };
        own.push(format!("{option}={}", path.display()));
    }
    own
}

/// Returns the other directory whose identity this one has.
fn original(files: &Files, cluster: &Cluster) -> Option<PathBuf> {
    let running: Vec<PathBuf> =
        entries(Path::new("/proc")).filter_map(|dir| root_of(&dir, cluster)).collect();
    if running.iter().any(|dir| is_same(dir, &files.root)) {
        return None;
    }
    previous_root(files).or_else(|| running.into_iter().next())
}

/// Returns the directory in which the cluster was last started, if that is another one.
fn previous_root(files: &Files) -> Option<PathBuf> {
    let root = std::iter::once(files.config("server-1")).chain(entries(&files.members())).find_map(|path| {
        let record: Value = serde_json::from_slice(&fs::read(path).ok()?).ok()?;
        Path::new(record["dataDir"].as_str()?).parent().map(Path::to_owned)
    });
    root.filter(|root| !is_same(root, &files.root))
}

/// Returns the cluster directory of the process in `/proc/PID` if that is a balancer or a DNS server with the cluster's ID.
fn root_of(process: &Path, cluster: &Cluster) -> Option<PathBuf> {
    let line = fs::read_to_string(process.join("cmdline")).ok()?;
    // These links follow a moved directory.
    let link = match line.split('\0').nth(1).filter(|_| line.contains(&format!("trireme-{}", cluster.id)))? {
        "balancer" => "fd/1",
        "dns" => "cwd",
        _ => return None,
    };
    let path = fs::read_link(process.join(link)).ok()?;
    path.ancestors().find(|dir| read(dir).is_some_and(|found| found.id == cluster.id)).map(Path::to_owned)
}

fn read(root: &Path) -> Option<Cluster> {
    serde_json::from_slice(&fs::read(root.join(CLUSTER_FILE)).ok()?).ok()
}

/// Returns the paths in a directory; none if it cannot be read.
pub fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Returns whether both paths lead to one directory, also through a bind mount.
pub fn is_same(one: &Path, other: &Path) -> bool {
    let identity = |path: &Path| fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
    identity(one).is_some_and(|one| identity(other) == Some(one))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_copy_loses_its_identity_and_its_outputs() {
        let dir = tempfile::tempdir().unwrap();
        let [original, copy] =
            ["a", "b"].map(|name| Files { root: dir.path().canonicalize().unwrap().join(name) });
        let arguments = "--backup-target s3://b --passive --audit-log-path=/a.log --console=false";
        let server_arguments = arguments.split(' ').map(str::to_owned).collect();
        let cluster = Cluster { server_arguments, ..Cluster::sample() };
        for files in [&original, &copy] {
            fs::create_dir_all(files.root.join("run")).unwrap();
            fs::write(files.cluster(), serde_json::to_vec(&cluster).unwrap()).unwrap();
            let configuration = serde_json::json!({"dataDir": original.host("server-1")});
            fs::write(files.config("server-1"), configuration.to_string()).unwrap();
            fs::write(files.process("node-1"), "").unwrap();
            assert_eq!(refuse_copy(files, &cluster).is_err(), files.root == copy.root);
            detach(&files.root).unwrap();
        }
        assert_eq!(read(&original.root).unwrap(), cluster);
        assert!(original.process("node-1").exists() && !copy.process("node-1").exists());
        let own = read(&copy.root).unwrap();
        assert!(own.id != cluster.id && marker(&copy).exists());
        let audit = format!("--audit-log-path={}", copy.log("audit").display());
        assert_eq!(own.server_arguments, ["--passive", audit.as_str(), "--console=false"]);
        refuse_copy(&copy, &own).unwrap();
    }
}
