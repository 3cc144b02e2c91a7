//! Directories and mounts of pods on the node.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use base::mount_table;
use k8s_openapi::api::core::v1::Volume;
use parking_lot::Mutex;
use runtime::{Mount, Propagation};
use rustix::mount::{MountFlags, MountPropagationFlags, UnmountFlags};

use super::host_path_map::{HostPathMap, MappedPath};
use super::usage::meter::Meter;

/// Directory of the kubelet in most clusters.
const KUBELET_DIR: &str = "/var/lib/kubelet";

/// Optional fields in the mount table: of a shared mount, and of one that only receives mounts.
const SHARED: &str = "shared:";
const SLAVE: &str = "master:";

/// These start with a dot, unlike any uid beside them.
const OBJECT_COPIES: &str = ".objects";
const TRASH: &str = ".removed";
const LOST_AND_FOUND: &str = "lost+found";

/// Paths of the agent's files for pods.
#[derive(Clone, Debug)]
pub struct Layout {
    data_dir: PathBuf,
    host_path_map: Arc<HostPathMap>,
    /// The volumes whose pods are paused, and the times until which further pods wait for them.
    pub paused: Arc<Mutex<Vec<(PathBuf, std::time::Instant)>>>,
    /// Held while pods start to use local volumes, and while one is removed. Contains the directories of the running
    /// copy, until it is interrupted.
    pub local: Arc<Mutex<Vec<PathBuf>>>,
    /// Sizes and usage of the local volumes.
    pub meter: Arc<Meter>,
}

impl Layout {
    pub fn new(data_dir: &Path) -> Self {
        Layout {
            data_dir: data_dir.to_owned(),
            host_path_map: Arc::default(),
            paused: Arc::default(),
            local: Arc::default(),
            meter: Arc::default(),
        }
    }

    pub fn with_host_path_map(self, map: HostPathMap) -> Self {
        Layout { host_path_map: Arc::new(map), ..self }
    }

    /// Returns the place on the host of a mapped path. The agent's own files stay where they are. Blocking.
    pub fn mapped(&self, path: &Path) -> io::Result<Option<MappedPath>> {
        self.host_path_map.resolve(path, |path| self.contains(path))
    }

    /// Creates the directories, and mounts the tmpfs for Secrets if necessary. Blocking.
    pub fn prepare(&self) -> io::Result<()> {
        for dir in [self.pods(), self.data_dir.join("plugins")] {
            create_private_dir(&dir)?;
            share(&dir)?;
        }
        create_private_dir(&self.memory())?;
        // On a full disk, volumes are deleted in place.
        create_private_dir(&self.trash())
            .or_else(|e| if runtime::is_disk_full(&e) { Ok(()) } else { Err(e) })?;
        self.host_path_map.prepare_root()?;
        create_private_dir(&self.local_volumes())?;
        if is_mounted(&self.memory())? { Ok(()) } else { mount(&self.memory(), "tmpfs", "mode=0750") }
    }

    /// Creates only the directories that the provisioner of local volumes needs. Blocking.
    pub fn prepare_local_volumes(&self) -> io::Result<()> {
        [self.pods(), self.memory(), self.local_volumes()].iter().try_for_each(|dir| create_private_dir(dir))
    }

    /// Mounts the tmpfs for Secrets again if it was unmounted: they must not reach the disk. Blocking.
    pub fn restore_memory(&self) -> io::Result<()> {
        let is_in_memory =
            || rustix::fs::statfs(self.memory()).map(|found| found.f_type == libc::TMPFS_MAGIC);
        if is_in_memory()? {
            return Ok(());
        }
        let _guard = self.local.lock();
        self.prepare()
    }

    /// Returns the directory that records the disks of `local` volumes.
    pub fn disks(&self) -> PathBuf {
        self.data_dir.join("volume-disks")
    }

    fn memory(&self) -> PathBuf {
        self.data_dir.join("memory")
    }

    /// Returns whether `path` is among the agent's files.
    pub fn contains(&self, path: &Path) -> bool {
        path.starts_with(&self.data_dir) || path.starts_with(self.kubelet_dir())
    }

    /// Fails for a mount whose propagation would have no effect. The agent's own directories pass: CSI drivers mount them
    /// for the sake of `pods` and `plugins`, which are shared. Blocking.
    pub fn check_propagation(&self, mount: &Mount) -> io::Result<()> {
        let (name, accepted): (&str, &[&str]) = match mount.propagation {
            Propagation::Private => return Ok(()),
            Propagation::HostToContainer => ("HostToContainer", &[SHARED, SLAVE]),
            Propagation::Bidirectional => ("Bidirectional", &[SHARED]),
        };
        let is_own = self.contains(&mount.host_path) && !mount.host_path.starts_with(self.local_volumes());
        let is_node_file = self.host_path_map.root().is_some_and(|root| mount.host_path.starts_with(root));
        let must_be_shared = is_node_file && mount.propagation == Propagation::Bidirectional;
        if (is_own && !must_be_shared) || !mount.image.is_empty() {
            return Ok(());
        }
        let source = real(&mount.host_path)?.join(mount.sub_path.clone().unwrap_or_default());
        match nearest_mount(&mount_table::read(mount_table::SELF)?, &source, accepted) {
            Some((point, false)) => Err(io::Error::other(format!(
                "mountPropagation: {name} needs a shared mount, and {path} is on {point}, which is not one: run \
                 `mount --make-rshared {point}` on the node, also at each boot",
                path = mount.host_path.display(),
                point = point.display()
            ))),
            // In a chroot, the table lacks the mount of the root directory.
            Some((_, true)) | None => Ok(()),
        }
    }

    pub fn pods(&self) -> PathBuf {
        self.data_dir.join("pods")
    }

    pub fn pod(&self, uid: &str) -> PathBuf {
        self.pods().join(uid)
    }

    /// Copies of the ConfigMaps and Secrets referenced by pods; also in memory.
    pub fn object_copies(&self) -> PathBuf {
        self.memory().join(OBJECT_COPIES)
    }

    /// Copies for `--start-pods-offline`, with a directory for each pod. It exists only with that option.
    pub fn offline(&self) -> PathBuf {
        self.data_dir.join("offline")
    }

    pub fn pod_memory(&self, uid: &str) -> PathBuf {
        self.memory().join(uid)
    }

    /// Volumes created by the node's own provisioner. They outlive pods.
    pub fn local_volumes(&self) -> PathBuf {
        self.data_dir.join("local-volumes")
    }

    /// Files that were found in place of a pod's persistent volume. Beside the pods, which may be on a mount of their own.
    pub fn lost_and_found(&self) -> PathBuf {
        self.pods().join(LOST_AND_FOUND)
    }

    /// Volumes that are being deleted. Beside the pods, like [`Self::lost_and_found`].
    pub fn trash(&self) -> PathBuf {
        self.pods().join(TRASH)
    }

    /// Directory of a pod's `emptyDir` volumes.
    pub fn empty_dirs(&self, uid: &str) -> PathBuf {
        self.pod(uid).join("volumes/kubernetes.io~empty-dir")
    }

    /// Links to the local volumes that a pod uses.
    pub fn local_links(&self, uid: &str) -> PathBuf {
        self.pod(uid).join("volumes/kubernetes.io~local-volume")
    }

    /// Mount points of a pod's local volumes whose path is a block device.
    pub fn local_devices(&self, uid: &str) -> PathBuf {
        self.pod(uid).join("volumes/trireme~local-device")
    }

    /// Mount point of a pod's NFS volume.
    pub fn nfs(&self, uid: &str, volume: &str) -> PathBuf {
        self.pod(uid).join("volumes/kubernetes.io~nfs").join(volume)
    }

    /// Directory of a pod's iSCSI volumes.
    pub fn iscsi(&self, uid: &str) -> PathBuf {
        self.pod(uid).join("volumes/kubernetes.io~iscsi")
    }

    /// Links to the devices of a pod's iSCSI block volumes. In memory: names of devices change with a reboot.
    pub fn iscsi_links(&self, uid: &str) -> PathBuf {
        self.pod_memory(uid).join("volumes/kubernetes.io~iscsi")
    }

    /// Directory in which CSI drivers register with a socket.
    pub fn registry(&self) -> PathBuf {
        self.data_dir.join("plugins_registry")
    }

    /// The data directory as CSI drivers see it. Paths passed to drivers must be valid in their containers, and most
    /// mount only the kubelet's usual directory: a link from there to the agent's directory is all that they need.
    fn kubelet_dir(&self) -> PathBuf {
        let usual = Path::new(KUBELET_DIR);
        let is_linked =
            usual.canonicalize().is_ok_and(|real| self.data_dir.canonicalize().is_ok_and(|own| own == real));
        if is_linked { usual.to_owned() } else { self.data_dir.clone() }
    }

    /// Staging path of a CSI volume, shared by all pods of the node. `volume` is a name without slashes.
    pub fn staging(&self, driver: &str, volume: &str) -> PathBuf {
        self.kubelet_dir().join("plugins/kubernetes.io/csi").join(driver).join(volume).join("globalmount")
    }

    /// Staging path of the block volume `volume` (a PersistentVolume), shared by all pods of the node.
    pub fn block_staging(&self, volume: &str) -> PathBuf {
        self.kubelet_dir().join("plugins/kubernetes.io/csi/volumeDevices/staging").join(volume)
    }

    /// Path at which a driver publishes the block volume `volume` (a PersistentVolume) for the pod `uid`.
    pub fn block(&self, volume: &str, uid: &str) -> PathBuf {
        self.kubelet_dir().join("plugins/kubernetes.io/csi/volumeDevices/publish").join(volume).join(uid)
    }

    /// Directory of a pod's CSI volumes.
    pub fn csi(&self, uid: &str) -> PathBuf {
        self.kubelet_dir().join("pods").join(uid).join("volumes/kubernetes.io~csi")
    }

    /// Directory of a volume whose content the agent creates; `None` for other kinds.
    pub fn volume(&self, uid: &str, volume: &Volume) -> Option<PathBuf> {
        let (base, kind) = if volume.empty_dir.is_some() {
            return Some(self.empty_dirs(uid).join(&volume.name));
        } else if volume.config_map.is_some() {
            (self.pod(uid), "kubernetes.io~configmap")
        } else if volume.secret.is_some() {
            (self.pod_memory(uid), "kubernetes.io~secret")
        } else if volume.downward_api.is_some() {
            (self.pod(uid), "kubernetes.io~downward-api")
        } else if volume.projected.is_some() {
            (self.pod_memory(uid), "kubernetes.io~projected")
        } else {
            return None;
        };
        Some(base.join("volumes").join(kind).join(&volume.name))
    }

    /// File for a container's termination message.
    pub fn termination_log(&self, uid: &str, container: &str, attempt: u32) -> PathBuf {
        self.pod(uid).join("containers").join(container).join(attempt.to_string())
    }

    /// Uids of all pods that have a directory. Blocking.
    pub fn known_pods(&self) -> io::Result<Vec<String>> {
        let mut uids = Vec::new();
        for dir in
            [self.pods(), self.memory()].into_iter().chain(self.offline().is_dir().then(|| self.offline()))
        {
            for entry in fs::read_dir(dir)? {
                uids.push(entry?.file_name().to_string_lossy().into_owned());
            }
        }
        uids.retain(|name| ![OBJECT_COPIES, TRASH, LOST_AND_FOUND].contains(&name.as_str()));
        uids.sort();
        uids.dedup();
        Ok(uids)
    }

    /// Unmounts everything below the data directory. Blocking.
    pub fn unmount_all(&self) -> io::Result<()> {
        unmount_below(&self.data_dir)
    }
}

/// Creates a directory that other users of the machine cannot enter, or restricts an existing one. Its mode is the
/// kubelet's. Containers do not need access: root mounts volumes into them.
pub fn create_private_dir(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    fs::set_permissions(dir, fs::Permissions::from_mode(0o750))
}

/// Mounts a virtual file system. A tmpfs is kept out of swap if the kernel has that option (Linux 6.4).
pub fn mount(target: &Path, kind: &str, options: &str) -> io::Result<()> {
    let mount_with = |options: &str| {
        let options = std::ffi::CString::new(options).map_err(io::Error::other)?;
        let flags = MountFlags::empty();
        rustix::mount::mount(kind, target, kind, flags, Some(options.as_c_str())).map_err(io::Error::from)
    };
    if kind == "tmpfs" && mount_with(&format!("noswap,{options}")).is_ok() {
        return Ok(());
    }
    mount_with(options)
}

/// Returns whether `dir` itself is a mount point.
pub fn is_mounted(dir: &Path) -> io::Result<bool> {
    Ok(mounts_below(dir)?.contains(&real(dir)?))
}

/// Returns whether a network volume is mounted at `dir`. Does not access `dir` itself: that hangs while the server does
/// not respond.
pub fn is_mount_point(dir: &Path) -> io::Result<bool> {
    let parent = dir.parent().unwrap_or(dir);
    if !parent.exists() {
        return Ok(false);
    }
    let mount_point = fs::canonicalize(parent)?.join(dir.file_name().unwrap_or_default());
    Ok(mounts_below(parent)?.contains(&mount_point))
}

/// Makes mounts propagate: a CSI driver mounts volumes in `dir` within its own container, and they must appear here and
/// in other containers.
fn share(dir: &Path) -> io::Result<()> {
    if is_shared(&mount_table::read(mount_table::SELF)?, &real(dir)?) {
        return Ok(());
    }
    rustix::mount::mount_bind_recursive(dir, dir)?;
    Ok(rustix::mount::mount_change(dir, MountPropagationFlags::SHARED | MountPropagationFlags::REC)?)
}

/// Returns whether the mount that contains `path` is shared.
fn is_shared(mounts: &[mount_table::Mount], path: &Path) -> bool {
    nearest_mount(mounts, path, &[SHARED]).is_some_and(|(_, shared)| shared)
}

/// Returns the mount point above `path`, and whether its propagation has one of `tags`.
fn nearest_mount(mounts: &[mount_table::Mount], path: &Path, tags: &[&str]) -> Option<(PathBuf, bool)> {
    let above = mounts.iter().filter(|mount| path.starts_with(&mount.point));
    // Of several mounts on the same mount point, the last one is visible.
    let nearest = above.max_by_key(|mount| mount.point.components().count())?;
    let has_tag = nearest.propagation.iter().any(|field| tags.iter().any(|tag| field.starts_with(tag)));
    Some((nearest.point.clone(), has_tag))
}

/// Returns the mount points at or below `dir`, deepest first.
pub fn mounts_below(dir: &Path) -> io::Result<Vec<PathBuf>> {
    match dir.canonicalize() {
        // The table grows with the number of pods.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        real => Ok(points_below(mount_table::read(mount_table::SELF)?, &real?)),
    }
}

/// Returns the mount point of the file system that contains `path`.
pub fn mount_point_of(path: &Path) -> io::Result<PathBuf> {
    let path = real(path)?;
    let all = mounts_below(Path::new("/"))?;
    Ok(all.into_iter().find(|point| path.starts_with(point)).unwrap_or_else(|| "/".into()))
}

/// Resolves symbolic links, as the kernel does for mount points.
fn real(dir: &Path) -> io::Result<PathBuf> {
    match dir.canonicalize() {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(dir.to_owned()),
        other => other,
    }
}

fn points_below(mounts: Vec<mount_table::Mount>, dir: &Path) -> Vec<PathBuf> {
    let points = mounts.into_iter().map(|mount| mount.point);
    let mut found: Vec<PathBuf> = points.filter(|point| point.starts_with(dir)).collect();
    found.sort();
    found.reverse();
    found
}

/// Unmounts everything at or below `dir`. Fails if something is still mounted then.
pub fn unmount_below(dir: &Path) -> io::Result<()> {
    let mounts = mounts_below(dir)?;
    mounts.iter().try_for_each(|mount| rustix::mount::unmount(mount, UnmountFlags::DETACH))?;
    if !mounts.is_empty()
        && let Some(mount) = mounts_below(dir)?.first()
    {
        let message = format!("{} is still mounted", mount.display());
        return Err(io::Error::new(io::ErrorKind::ResourceBusy, message));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_propagation_depends_on_the_nearest_mount() {
        let line = |point: &str, tags: &str| format!("36 35 98:0 / {point} rw {tags}- ext3 /dev/root rw\n");
        let text = [line("/", "shared:1 "), line("/d", ""), line("/d/e", "master:1 shared:2 ")].concat();
        for (path, expected) in [("/x", true), ("/d/x", false), ("/d/e", true), ("/d/e/f", true)] {
            assert_eq!(is_shared(&mount_table::parse(text.as_bytes()), Path::new(path)), expected, "{path}");
        }
    }

    #[test]
    fn secrets_are_not_swapped_if_the_kernel_has_the_option() {
        let dir = tempfile::tempdir().unwrap();
        let probe = tempfile::tempdir().unwrap();
        let has_option =
            rustix::mount::mount("tmpfs", probe.path(), "tmpfs", MountFlags::empty(), c"noswap").is_ok();
        let layout = Layout::new(dir.path());
        layout.prepare().unwrap();
        let mounts = fs::read_to_string("/proc/self/mounts").unwrap();
        layout.unmount_all().and_then(|()| unmount_below(probe.path())).unwrap();
        let line = mounts.lines().find(|line| line.contains(layout.memory().to_str().unwrap())).unwrap();
        assert_eq!((line.contains("mode=750"), line.contains("noswap")), (true, has_option), "{line}");
    }

    #[test]
    fn mounts_with_escaped_names_are_found() {
        let line = |point: &str| format!("36 35 98:0 / {point} rw,noatime shared:1 - ext3 /dev/root rw\n");
        let text =
            [line("/d"), line("/d/a\\040b"), line("/d/a\\040b/c\\134x"), line("/dd"), line("/")].concat();
        let found = points_below(mount_table::parse(text.as_bytes()), Path::new("/d"));
        assert_eq!(found, [Path::new("/d/a b/c\\x"), Path::new("/d/a b"), Path::new("/d")]);
    }
}
