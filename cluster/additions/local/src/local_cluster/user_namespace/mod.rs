//! The user namespace and the mount namespace in which a cluster runs without root.
//!
//! Invariant: a data directory has at most one pair of namespaces. They are created under a lock, and only if no process has
//! them. The namespaces carry their own identity, and no process ID is stored for them. So they are found through any of
//! their processes, and neither a reboot nor a copy of the directory leads to the wrong ones.
//!
//! - `ids`: maps of users and groups; `refusal`: reasons why a machine forbids user namespaces
//! - `members`: the processes in the namespaces, and the holder
//! - `scope`: the cgroup that systemd delegates
//! - `outside`: commands that must run outside of the namespaces

mod ids;
pub mod members;
mod outside;
mod refusal;
mod scope;

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::geteuid;
use rustix::thread::{UnshareFlags, move_into_link_name_space, unshare_unsafe};
use serde::{Deserialize, Serialize};

use super::layout::{Cluster, Files};
use host::{data_dir, private_files, private_run, privilege};
pub use outside::PendingCommand;

/// Symbolic link below the root of the mount namespace. Its text is the identity of the namespaces.
const LABEL: &str = "run/trireme-namespaces";

/// Content of `DIR/user-namespace.json`. It does not change while the cluster exists, so a full disk cannot prevent `down`.
#[derive(Serialize, Deserialize)]
struct Record {
    /// Random part of the label, which keeps containers from imitating it.
    token: String,
    /// IDs that own the cluster's files, besides those of the user.
    subordinate: Option<ids::Subordinate>,
}

/// Moves this process, which must have one thread, into the namespaces of the cluster in `root`. Creates them and the
/// directory if necessary. For a cluster of root, only checks the privileges. A process can enter only one cluster.
pub fn enter(root: &Path) -> Result<()> {
    let files = Files { root: std::path::absolute(root)? };
    if is_inside() {
        ensure!(
            is_inside_of(&files)?,
            "this command runs in the user namespace of another cluster than {}: leave `trireme local shell`",
            root.display()
        );
        return Ok(());
    }
    check_owner(&files)?;
    crate::balancer::image_registry::clients::of_first_namespace();
    if geteuid().is_root() {
        privilege::check()?;
        // A user's `up` may have failed here before it created a cluster.
        if files.user_namespace().exists() {
            fs::remove_file(files.user_namespace())?;
        }
        return Ok(());
    }
    fs::create_dir_all(root).with_context(|| format!("create {}", root.display()))?;
    let lock = private_files::open_for_lock(root)?;
    lock.lock().with_context(|| format!("lock {}", root.display()))?;
    let record = read(&files)?;
    let identity = record.as_ref().map(|record| identity(&files, record)).transpose()?;
    let found = members::directories()?.find_map(|process| open(&process, identity.as_deref()?));
    let request = scope::prepare()?;
    match &found {
        Some(namespaces) => join(namespaces)?,
        None => create(&files, record)?,
    }
    // The holder stays in the login session. systemd stops the scopes of a user when the last session is empty.
    members::ensure_holder(&files.root)?;
    if let Err(error) = scope::enter(request, found.is_none()) {
        eprintln!("Cannot get a cgroup from systemd, which the limits of pods need: {error:#}");
    }
    Ok(())
}

/// Returns an error if the cluster in `root` belongs to another user, who keeps it private.
pub fn check_access(root: &Path) -> Result<()> {
    match File::open(root.join(data_dir::CLUSTER_FILE)) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => bail!(
            "{} belongs to another user: run the command as that user, with sudo for a cluster of root",
            root.display()
        ),
        _ => Ok(()),
    }
}

/// Returns an error if the nodes of a user's cluster cannot use its file system.
pub fn check_file_system(files: &Files, cluster: &Cluster) -> Result<()> {
    if !is_inside() || cluster.nodes == 0 {
        return Ok(());
    }
    runtime::requirements::try_overlay(&files.root).with_context(|| {
        format!(
            "{} cannot hold the files of containers. Set --data-dir or XDG_DATA_HOME to a directory on ext4, XFS or Btrfs, \
             and not on NFS, eCryptfs, overlayfs or a shared folder",
            files.root.display()
        )
    })
}

/// Prints the restrictions of a cluster without root.
pub fn print_restrictions() {
    use runtime::rootless;
    if !rootless::is_rootless() {
        return;
    }
    match rootless::unenforced_limits() {
        Ok(limits) if limits.is_empty() => {}
        Ok(limits) => println!(
            "Limits of pods are not enforced for {}: they need root, or cgroup v2 controllers that systemd delegates.",
            limits.join(", ")
        ),
        Err(error) => println!("Limits of pods may not be enforced: cannot read the cgroups: {error}."),
    }
    if rootless::has_one_user() {
        println!(
            "Each container has only one user. For images that need more, {}.",
            rootless::MORE_USERS_ADVICE
        );
    }
}

/// Kills the remaining processes of a user's cluster, which may have no cgroup that lists them.
pub fn kill_remaining(files: &Files) -> Result<()> {
    if is_inside() && is_inside_of(files)? { members::kill() } else { Ok(()) }
}

/// Like [`kill_remaining`], for an open directory that has lost its files.
pub fn kill_members(cluster_root: &File) -> Result<()> {
    let dir = cluster_root.metadata()?;
    let label = fs::read_link(Path::new("/").join(LABEL)).unwrap_or_default();
    let is_own = label.to_string_lossy().contains(&format!(" {} {} ", dir.dev(), dir.ino()));
    if is_own { members::kill() } else { Ok(()) }
}

fn is_inside() -> bool {
    Path::new("/").join(LABEL).is_symlink()
}

fn is_inside_of(files: &Files) -> Result<bool> {
    let Some(record) = read(files)? else { return Ok(false) };
    Ok(open(Path::new("/proc/self"), &identity(files, &record)?).is_some())
}

fn check_owner(files: &Files) -> Result<()> {
    check_access(&files.root)?;
    let Ok(owner) = files.cluster().metadata().map(|file| file.uid()) else { return Ok(()) };
    let root = files.root.display();
    if geteuid().is_root() {
        ensure!(
            !files.user_namespace().exists(),
            "the cluster in {root} was created without root: run the command as user {owner}, without sudo"
        );
    } else if owner != geteuid().as_raw() {
        bail!("the cluster in {root} belongs to user {owner}: run the command as that user");
    }
    Ok(())
}

fn read(files: &Files) -> Result<Option<Record>> {
    let path = files.user_namespace();
    let bytes = match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        result => result.with_context(|| format!("read {}", path.display()))?,
    };
    let damaged =
        || format!("{} is damaged: stop the cluster's processes, and remove the file", path.display());
    serde_json::from_slice(&bytes).map(Some).with_context(damaged)
}

/// Returns a text that identifies the data directory, and differs for a copy of it.
fn identity(files: &Files, record: &Record) -> Result<String> {
    let dir = files.root.metadata().with_context(|| format!("open {}", files.root.display()))?;
    Ok(format!("{} {} {}", record.token, dir.dev(), dir.ino()))
}

/// Returns the namespaces of the process with this directory in `/proc`, and the label that they would have. Copies of a
/// mount namespace have its files, so the label includes the numbers of the namespaces.
fn namespaces(process: &Path, identity: &str) -> std::io::Result<([File; 2], PathBuf)> {
    let user = File::open(process.join("ns/user"))?;
    let mount = File::open(process.join("ns/mnt"))?;
    let label = format!("{identity} {} {}", user.metadata()?.ino(), mount.metadata()?.ino());
    Ok(([user, mount], label.into()))
}

/// Returns the namespaces of a process if they are those of the cluster.
fn open(process: &Path, identity: &str) -> Option<[File; 2]> {
    let (found, label) = namespaces(process, identity).ok()?;
    (fs::read_link(process.join("root").join(LABEL)).ok()? == label).then_some(found)
}

fn join(namespaces: &[File; 2]) -> Result<()> {
    // After `su`, the user may have no access to the working directory.
    let directory = std::env::current_dir().ok().filter(|dir| dir.join(".").exists());
    for namespace in namespaces {
        move_into_link_name_space(namespace.as_fd(), None).context("join the namespaces of the cluster")?;
    }
    let Some(dir) = directory else { return Ok(()) };
    std::env::set_current_dir(&dir).with_context(|| {
        format!("open the working directory {} in the cluster's mount namespace", dir.display())
    })
}

fn create(files: &Files, record: Option<Record>) -> Result<()> {
    let record = match record.filter(|_| files.cluster().exists()) {
        Some(record) => {
            ids::unshare_as_before(record.subordinate)?;
            record
        }
        None => {
            let record =
                Record { token: hex::encode(rand::random::<[u8; 16]>()), subordinate: ids::unshare()? };
            private_files::write(&files.user_namespace(), &serde_json::to_vec(&record)?)?;
            record
        }
    };
    // SAFETY: the table of file descriptors stays as it is.
    unsafe { unshare_unsafe(UnshareFlags::NEWNS) }
        .with_context(|| refusal::explain("create a mount namespace"))?;
    private_run::mount().with_context(|| refusal::explain("mount a private /run"))?;
    let (_, label) = namespaces(Path::new("/proc/self"), &identity(files, &record)?)?;
    std::os::unix::fs::symlink(label, Path::new("/").join(LABEL)).context("label the namespaces")
}
