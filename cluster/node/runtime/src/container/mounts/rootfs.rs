//! Root file system of a container: the overlay of its image, kernel file systems, devices, volumes.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{Mode, OFlags};

use super::devices::{self, HostDevices};
use super::volumes::Volume;
use crate::cgroup::{Layout, Mode as CgroupMode};
use crate::container::mount::{
    MAX_MOUNT_OPTIONS, PATH_FLAGS, attach, attach_at, clone_private, clone_tree, mount_overlay,
    new_kernel_mount, new_labelled_mount, new_mount, with_mount_namespace,
};
use crate::container::parent_channel::ParentChannel;
use crate::container::pid_namespace::SharedPidNamespace;
use crate::container::user_namespace::UserNamespace;
use crate::container::{Failure, Launch, PodSandbox, Step};
use crate::selinux::label_directory;
use crate::spec::Mount;
use crate::sys::id_map::is_rootless_node;
use crate::sys::{self, ATTR_NODEV, ATTR_NOEXEC, ATTR_NOSUID, ATTR_RDONLY, MountAttr};

/// Mounts that are shared with other containers or processes.
pub struct SharedMounts {
    shm: Option<OwnedFd>,
    proc: Option<OwnedFd>,
}

impl SharedMounts {
    /// Returns detached copies of the pod's `/dev/shm` (the root of the mount namespace `shm`) and of the
    /// `/proc` of a shared PID namespace. `home` is the mount namespace of the caller.
    pub fn clone_from(
        home: &OwnedFd,
        shm: Option<&OwnedFd>,
        pid_namespace: Option<&SharedPidNamespace>,
    ) -> io::Result<SharedMounts> {
        let clone_root = |namespace: &OwnedFd| {
            let join = || sys::setns(namespace, libc::CLONE_NEWNS);
            with_mount_namespace(home, join, || clone_tree(sys::CWD, "/"))
        };
        let proc = pid_namespace.map(|namespace| namespace.clone_proc(home)).transpose()?;
        Ok(SharedMounts { shm: shm.map(clone_root).transpose()?, proc })
    }

    /// Returns the pod's `/dev/shm`, or else a copy of the machine's; `None` if a volume takes its place.
    pub fn take_shm(&mut self, launch: &Launch) -> Result<Option<OwnedFd>, Failure> {
        if launch.mounts.iter().any(|mount| mount.container_path == std::path::Path::new("/dev/shm")) {
            return Ok(None);
        }
        let Some(tree) = self.shm.take().or_else(|| clone_tree(sys::CWD, "/dev/shm").ok()) else {
            return Ok(None);
        };
        // A copy of a shared mount is its peer: volumes on it would appear on the machine.
        let attr =
            MountAttr { set: launch.bind_attrs(), propagation: libc::MS_PRIVATE, ..MountAttr::default() };
        sys::mount_setattr(&tree, c"", true, attr).step("make /dev/shm private")?;
        Ok(Some(tree))
    }
}

/// Mount sources that must be opened before the process leaves the agent's root directory.
pub struct PreparedMounts {
    shared: SharedMounts,
    volumes: Vec<Volume>,
    devices: HostDevices,
}

impl PreparedMounts {
    /// Clones every mount source into a detached tree and sets its attributes.
    pub fn collect(
        launch: &Launch,
        user_namespace: Option<&UserNamespace>,
        mut shared: SharedMounts,
    ) -> Result<PreparedMounts, Failure> {
        let mut mounts: Vec<&Mount> = launch.mounts.iter().collect();
        mounts.sort_by_key(|m| m.container_path.components().count());
        let volumes = mounts.into_iter().map(|m| Volume::prepare(m, user_namespace, launch.bind_attrs()));
        let volumes = volumes.collect::<Result<_, _>>()?;
        shared.shm = shared.take_shm(launch)?;
        Ok(PreparedMounts { shared, volumes, devices: HostDevices::collect(launch)? })
    }

    /// Adds volumes. Those closer to the root are mounted first.
    pub fn add(&mut self, volumes: Vec<Volume>) {
        self.volumes.extend(volumes);
        self.volumes.sort_by_key(|volume| volume.target.components().count());
    }
}

/// Mounts the overlay and opens its root directory. `root` is the runtime's root directory.
pub fn mount_image(
    root: &OwnedFd,
    launch: &Launch,
    user_namespace: Option<&UserNamespace>,
    parent: &ParentChannel,
) -> Result<OwnedFd, Failure> {
    let open_layers =
        || sys::open_in_root(root, Path::new("images/layers"), OFlags::PATH | OFlags::DIRECTORY);
    let mut layers = open_layers().step("open the layers")?;
    if let Some(user_namespace) = user_namespace {
        idmap_layers(user_namespace, &layers)
            .and_then(|()| chown_upper_layer(root, launch, user_namespace))
            .step("idmap the image for hostUsers: false (requires Linux 5.19 and a file system with idmapped mounts)")?;
        layers = open_layers().step("open the layers")?;
    }
    // Relative paths keep the mount options below one page.
    rustix::process::fchdir(&layers).step("enter the layers")?;
    let base = format!("../../containers/{}", launch.dir);
    let lower = launch.layers.join(":");
    let options = format!("lowerdir={lower},upperdir={base}/u,workdir={base}/w{}", launch.overlay_options());
    if options.len() + ",volatile".len() > MAX_MOUNT_OPTIONS {
        return Err(Failure::new(format!("image has too many layers ({})", launch.layers.len())));
    }
    let flags = if launch.needs_nodev() { libc::MS_NODEV } else { 0 };
    let target = format!("{base}/m");
    // `volatile` omits the sync at the end of a container, because its files are not needed after a power
    // failure.
    if mount_overlay(&target, flags, &format!("{options},volatile")).is_err() {
        mount_overlay(&target, flags, &options).step("mount the root file system")?;
        parent.warn("this kernel's overlayfs has no volatile option".into());
    }
    rustix::fs::open(&target, PATH_FLAGS | OFlags::DIRECTORY, Mode::empty()).step("open the root file system")
}

/// Covers the layers, in this mount namespace, with an idmapped mount in which root's files belong to the
/// pod's root.
fn idmap_layers(user_namespace: &UserNamespace, layers: &OwnedFd) -> io::Result<()> {
    let tree = clone_tree(layers, "")?;
    user_namespace.idmap(&tree)?;
    attach(tree, layers)
}

/// Files written by the container are stored with the pod's own user IDs, which nothing else on this machine
/// uses.
fn chown_upper_layer(root: &OwnedFd, launch: &Launch, user_namespace: &UserNamespace) -> io::Result<()> {
    let path = format!("containers/{}/u", launch.dir);
    let upper = sys::open_in_root(root, Path::new(&path), OFlags::RDONLY | OFlags::DIRECTORY)?;
    let first = user_namespace.first_id;
    let uid = rustix::fs::Uid::from_raw(first);
    let gid = rustix::fs::Gid::from_raw(first);
    Ok(rustix::fs::fchown(&upper, Some(uid), Some(gid))?)
}

/// Files of `/dev`, opened when they are created: volumes may later cover or replace their names.
pub struct DevFiles {
    /// `/dev/null`, opened as a path (`O_PATH`).
    pub null: OwnedFd,
    /// `/dev/null`, opened for reading: the standard input of containers without one.
    pub empty_input: OwnedFd,
    /// `/dev/console`, if there is a terminal.
    pub console: Option<OwnedFd>,
    /// Root directory of `/dev/pts`.
    pub terminals: OwnedFd,
}

/// Creates all mounts below the root directory.
pub fn populate(
    rootfs: &OwnedFd,
    launch: &Launch,
    mut prepared: PreparedMounts,
    sandbox: &PodSandbox,
    parent: &ParentChannel,
) -> Result<DevFiles, Failure> {
    let layout = &sandbox.layout;
    let user_namespace = sandbox.user_namespace.as_ref();
    let usual = ATTR_NOSUID | ATTR_NODEV | ATTR_NOEXEC;
    let read_only = if launch.privileged { 0 } else { ATTR_RDONLY };
    let mut proc = prepared.shared.proc.take().map_or_else(|| new_kernel_mount("proc", "/proc", usual), Ok);
    if sandbox.host_pid {
        proc = or_of_machine(proc, "/proc", usual);
    }
    proc.and_then(|m| attach_at(rootfs, "/proc", &m)).step("mount /proc")?;
    let sysfs = new_kernel_mount("sysfs", "/sys", usual | read_only);
    match or_of_machine(sysfs, "/sys", usual | read_only).and_then(|m| attach_at(rootfs, "/sys", &m)) {
        Ok(()) if sandbox.shows_all_cgroups(launch) => {
            bind_cgroups(rootfs, layout).step("mount /sys/fs/cgroup")?;
        }
        Ok(()) => mount_cgroups(rootfs, layout, usual | read_only, launch.file_label(), parent),
        Err(e) => parent.warn(format!("mount /sys: {e}")),
    }
    prepared.devices.create_copies(rootfs, launch).step("create the allocated devices")?;
    let dev = devices::populate_dev(rootfs, &prepared.devices, launch)?;
    let terminals =
        devices::mount_terminals(rootfs, user_namespace, launch.file_label()).step("mount /dev/pts")?;
    match mount_queues(rootfs, usual, launch.file_label().filter(|_| sandbox.shm.is_some())) {
        Ok(()) => {}
        Err(e) => parent.warn(format!("mount /dev/mqueue: {e}")),
    }
    if let Some(shm) = &prepared.shared.shm {
        attach_at(rootfs, "/dev/shm", shm).step("mount /dev/shm")?;
    }
    for volume in &prepared.volumes {
        volume
            .attach(rootfs)
            .step(format_args!("error mounting to rootfs at {:?}", volume.target.display()))?;
    }
    devices::attach_extra(rootfs, &prepared.devices)?;
    Ok(DevFiles { null: dev.null, empty_input: dev.empty_input, console: dev.console, terminals })
}

/// Replaces a refused mount with the machine's on a node without root, which cannot mount the file systems of the
/// machine's PID, network and IPC namespaces.
fn or_of_machine(mount: io::Result<OwnedFd>, path: &str, attrs: u64) -> io::Result<OwnedFd> {
    match mount {
        Err(e) if is_rootless_node() && e.kind() == io::ErrorKind::PermissionDenied => {
            clone_private(Path::new(path), attrs)
        }
        other => other,
    }
}

/// Mounts the message queues. Their file system exists with the IPC namespace, so it takes no label as an option.
/// `label` must be `None` in the machine's namespace.
fn mount_queues(rootfs: &OwnedFd, attrs: u64, label: Option<&str>) -> io::Result<()> {
    let queues = or_of_machine(new_mount("mqueue", &[], attrs), "/dev/mqueue", attrs)?;
    attach_at(rootfs, "/dev/mqueue", &queues)?;
    label.map_or(Ok(()), |label| label_directory(&queues, label))
}

/// Mounts the machine's cgroup v2 hierarchy. A new mount in the machine's cgroup namespace would reset the options of
/// the hierarchy, such as `nsdelegate`.
fn bind_cgroups(rootfs: &OwnedFd, layout: &Layout) -> io::Result<()> {
    layout
        .hierarchies
        .iter()
        .try_for_each(|unified| attach_at(rootfs, "/sys/fs/cgroup", clone_private(&unified.mount, 0)?))
}

/// Mounts the container's own cgroup, where language runtimes look for limits.
fn mount_cgroups(rootfs: &OwnedFd, layout: &Layout, attrs: u64, label: Option<&str>, parent: &ParentChannel) {
    let mounted = match layout.mode {
        CgroupMode::None => Ok(()),
        CgroupMode::V2 => {
            new_mount("cgroup2", &[], attrs).and_then(|m| attach_at(rootfs, "/sys/fs/cgroup", &m))
        }
        CgroupMode::V1 | CgroupMode::Hybrid => mount_v1_cgroups(rootfs, layout, attrs, label),
    };
    if let Err(e) = mounted {
        parent.warn(format!("mount /sys/fs/cgroup: {e}"));
    }
}

/// Mounts only the v1 hierarchies, like other runtimes: programs assume cgroup v2 if they find a `cgroup2`
/// file system here.
fn mount_v1_cgroups(rootfs: &OwnedFd, layout: &Layout, attrs: u64, label: Option<&str>) -> io::Result<()> {
    let top = new_labelled_mount("tmpfs", &[("mode", Some("0755"))], attrs & !ATTR_RDONLY, label)?;
    attach_at(rootfs, "/sys/fs/cgroup", &top)?;
    for hierarchy in layout.hierarchies.iter().filter(|h| !h.is_v2()) {
        let Some(name) = hierarchy.mount.file_name().and_then(|n| n.to_str()) else { continue };
        let options = hierarchy
            .controllers
            .iter()
            .map(|c| c.split_once('=').map_or((c.as_str(), None), |(key, name)| (key, Some(name))));
        let options: Vec<_> = options.collect();
        let mount = new_mount("cgroup", &options, attrs)?;
        attach_at(rootfs, &format!("/sys/fs/cgroup/{name}"), &mount)?;
        // Programs expect `cpu` and `cpuacct` beside `cpu,cpuacct`.
        for alias in name.split(',').filter(|alias| *alias != name) {
            rustix::fs::symlinkat(name, &top, alias)?;
        }
    }
    sys::mount_setattr(&top, c"", false, MountAttr { set: attrs, ..MountAttr::default() })
}
