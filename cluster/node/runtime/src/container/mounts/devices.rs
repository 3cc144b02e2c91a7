//! Devices of a container: the default nodes, the machine's nodes for privileged containers, and terminals.
//!
//! The cgroup of an unprivileged container has the list of devices that it may open. On a machine that cannot enforce
//! one, all its mounts are `nodev`, and the nodes provided to it are bind-mounted onto themselves without `nodev`.
//! A node without root cannot create devices, and mounts the machine's.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{FileType, Mode, OFlags};
use rustix::mount::UnmountFlags;
use rustix::pty::OpenptFlags;

use crate::cgroup::DeviceRule;
use crate::container::mount::{attach, attach_at, clone_private, clone_tree, new_labelled_mount};
use crate::container::parent_channel::ParentChannel;
use crate::container::user_namespace::UserNamespace;
use crate::container::{Failure, Launch, Step};
use crate::spec::Device;
use crate::sys::id_map::{IdMap, is_rootless_node};
use crate::sys::{self, ATTR_NODEV, ATTR_NOEXEC, ATTR_NOSUID, ATTR_RDONLY, MountAttr};

/// Character devices of every container: name, major, minor.
const DEFAULT_NODES: [(&str, u32, u32); 6] =
    [("null", 1, 3), ("zero", 1, 5), ("full", 1, 7), ("random", 1, 8), ("urandom", 1, 9), ("tty", 5, 0)];
const LINKS: [(&str, &str); 5] = [
    ("fd", "/proc/self/fd"),
    ("stdin", "/proc/self/fd/0"),
    ("stdout", "/proc/self/fd/1"),
    ("stderr", "/proc/self/fd/2"),
    ("ptmx", "pts/ptmx"),
];
/// Entries of the machine's `/dev` that are not copied, because a container has its own.
const SKIPPED: [&str; 7] = ["pts", "ptmx", "shm", "mqueue", "fd", "hugepages", "console"];
/// Maximum number of nodes copied for a privileged container.
const MAX_NODES: usize = 4096;

/// Nodes of the machine's `/dev` for the container.
#[derive(Default)]
pub struct HostDevices {
    nodes: Vec<Node>,
    /// Detached mounts of the devices of the specification, by their path in the container.
    extra: Vec<(PathBuf, OwnedFd)>,
    /// Devices of the specification that are still to be created, and added to `extra`.
    copies: Vec<Node>,
}

struct Node {
    path: PathBuf,
    kind: FileType,
    mode: u32,
    owner: (u32, u32),
    device: u64,
}

impl HostDevices {
    /// Opens them while the machine's `/dev` is accessible.
    pub fn collect(launch: &Launch) -> Result<HostDevices, Failure> {
        let mut found = HostDevices::default();
        if launch.privileged {
            collect_nodes(Path::new("/dev"), Path::new(""), &mut found.nodes);
        }
        for device in &launch.devices {
            let name = || format!("device {}", device.host_path.display());
            let node = rustix::fs::open(&device.host_path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())
                .step(name())?;
            let meta = std::fs::metadata(&device.host_path).step(name())?;
            let is_device = meta.file_type().is_char_device() || meta.file_type().is_block_device();
            if is_device && !is_rootless_node() {
                found.copies.push(Node {
                    path: device.container_path.clone(),
                    kind: FileType::from_raw_mode(meta.mode()),
                    mode: meta.mode() & 0o777,
                    owner: (meta.uid(), meta.gid()),
                    device: meta.rdev(),
                });
                continue;
            }
            let tree = clone_tree(&node, "").step(name())?;
            let set = if device.permissions.contains('w') { 0 } else { ATTR_RDONLY };
            let attr =
                MountAttr { set, clear: ATTR_NODEV, propagation: libc::MS_PRIVATE, ..MountAttr::default() };
            sys::mount_setattr(&tree, c"", false, attr).step(name())?;
            found.extra.push((device.container_path.clone(), tree));
        }
        Ok(found)
    }

    /// Creates the devices of the specification on a file system that only this container has, so that it cannot change
    /// the mode or owner of the machine's nodes. As mounts, they can replace other files, and lie in any volume.
    pub fn create_copies(&mut self, rootfs: &OwnedFd, launch: &Launch) -> io::Result<()> {
        if self.copies.is_empty() {
            return Ok(());
        }
        let tmpfs = new_labelled_mount("tmpfs", &[("size", Some("4k"))], ATTR_NOSUID, launch.file_label())?;
        // Before Linux 6.15, only attached mounts can be cloned.
        attach_at(rootfs, "/dev", &tmpfs)?;
        for (number, mut node) in self.copies.drain(..).enumerate() {
            let name = number.to_string();
            let target = std::mem::replace(&mut node.path, PathBuf::from(&name));
            create_node(&tmpfs, &node)?;
            self.extra.push((target, open_and_clone(&tmpfs, &name)?));
        }
        let working_dir = rustix::fs::open(".", OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        rustix::process::fchdir(&tmpfs)?;
        rustix::mount::unmount(".", UnmountFlags::DETACH)?;
        Ok(rustix::process::fchdir(working_dir)?)
    }
}

/// A device node that a runtime handler creates.
pub struct ListedDevice {
    /// Absolute path in the container.
    pub path: PathBuf,
    /// `b` for a block device, `c` for a character device.
    pub kind: char,
    /// Major device number.
    pub major: u32,
    /// Minor device number.
    pub minor: u32,
    /// Permission bits.
    pub mode: u32,
    /// User and group.
    pub owner: (u32, u32),
    /// Any of `r`, `w`, `m`.
    pub permissions: String,
}

/// Returns the devices of the specification, and for a privileged container all others of the machine.
pub fn list(launch: &Launch) -> Result<Vec<ListedDevice>, Failure> {
    let mut nodes = Vec::new();
    if launch.privileged {
        collect_nodes(Path::new("/dev"), Path::new(""), &mut nodes);
    }
    let paths = nodes.into_iter().map(|node| Path::new("/dev").join(node.path));
    let paths = paths.filter(|path| launch.devices.iter().all(|device| device.container_path != *path));
    let others =
        paths.map(|path| Device { host_path: path.clone(), container_path: path, permissions: "rwm".into() });
    let describe = |device: Device| {
        let meta = std::fs::metadata(&device.host_path)
            .step(format_args!("device {}", device.host_path.display()))?;
        Ok(ListedDevice {
            path: device.container_path,
            kind: if meta.file_type().is_block_device() { 'b' } else { 'c' },
            major: rustix::fs::major(meta.rdev()),
            minor: rustix::fs::minor(meta.rdev()),
            mode: meta.mode() & 0o777,
            owner: (meta.uid(), meta.gid()),
            permissions: device.permissions,
        })
    };
    launch.devices.iter().cloned().chain(others).map(describe).collect()
}

/// Returns the cgroup rules for the devices of the specification.
pub fn cgroup_rules(launch: &Launch) -> Result<Vec<DeviceRule>, Failure> {
    let rule = |device: ListedDevice| {
        let allows = |access| device.permissions.is_empty() || device.permissions.contains(access);
        DeviceRule {
            block: device.kind == 'b',
            major: device.major,
            minor: Some(device.minor),
            read: allows('r'),
            write: allows('w'),
        }
    };
    Ok(list(launch)?.into_iter().map(rule).collect())
}

fn collect_nodes(dir: &Path, relative: &Path, into: &mut Vec<Node>) {
    let Ok(entries) = std::fs::read_dir(dir) else { return };
    for entry in entries.flatten() {
        let name = entry.file_name();
        let path = relative.join(&name);
        let Ok(meta) = entry.metadata() else { continue };
        let kind = meta.file_type();
        let skipped = relative.as_os_str().is_empty() && SKIPPED.iter().any(|s| name == *s);
        if skipped || into.len() >= MAX_NODES {
            continue;
        }
        if kind.is_dir() {
            collect_nodes(&entry.path(), &path, into);
        } else if kind.is_char_device() || kind.is_block_device() {
            let kind = if kind.is_char_device() { FileType::CharacterDevice } else { FileType::BlockDevice };
            let owner = (meta.uid(), meta.gid());
            into.push(Node { path, kind, mode: meta.mode() & 0o7777, owner, device: meta.rdev() });
        }
    }
}

/// Parts of the new `/dev` that later steps need.
pub struct Dev {
    /// `/dev/null`, opened as a path (`O_PATH`).
    pub null: OwnedFd,
    /// `/dev/null`, opened for reading.
    pub empty_input: OwnedFd,
    /// An empty file as the mount point of `/dev/console`, if there is a terminal.
    pub console: Option<OwnedFd>,
}

/// Mounts `/dev` and creates its nodes.
pub fn populate_dev(rootfs: &OwnedFd, host: &HostDevices, launch: &Launch) -> Result<Dev, Failure> {
    let options = [("mode", Some("0755")), ("size", Some("65536k"))];
    let tmpfs =
        new_labelled_mount("tmpfs", &options, ATTR_NOSUID | sys::ATTR_STRICTATIME, launch.file_label())
            .step("create /dev")?;
    let open_dev = || sys::make_dir_in_root(rootfs, Path::new("/dev"));
    attach(&tmpfs, open_dev().step("open /dev")?).step("mount /dev")?;
    let dev = open_dev().step("open /dev")?;
    let mut trees = Vec::new();
    for (name, major, minor) in DEFAULT_NODES {
        if is_rootless_node() {
            bind_node(&dev, Path::new(name)).step(format_args!("mount /dev/{name}"))?;
            continue;
        }
        let mode = Mode::from_raw_mode(0o666);
        rustix::fs::mknodat(&dev, name, FileType::CharacterDevice, mode, rustix::fs::makedev(major, minor))
            .step(format_args!("create /dev/{name}"))?;
        if launch.needs_nodev() {
            trees.push((name, open_and_clone(&dev, name).step(format_args!("clone /dev/{name}"))?));
        }
    }
    for node in &host.nodes {
        let created = if is_rootless_node() { bind_node(&dev, &node.path) } else { create_node(&dev, node) };
        created.step(format_args!("create /dev/{}", node.path.display()))?;
    }
    let core = Some(("core", "/proc/kcore")).filter(|(_, target)| Path::new(target).exists());
    for (name, target) in LINKS.into_iter().chain(core) {
        rustix::fs::symlinkat(target, &dev, name).step(format_args!("link /dev/{name}"))?;
    }
    let console = match launch.tty {
        true => Some(sys::make_file_in_root(&dev, Path::new("console")).step("create /dev/console")?),
        false => None,
    };
    if launch.needs_nodev() {
        let attr = MountAttr { set: ATTR_NODEV, ..MountAttr::default() };
        sys::mount_setattr(&tmpfs, c"", false, attr).step("restrict /dev")?;
        for (name, tree) in trees {
            open_node(&dev, name)
                .and_then(|target| attach(tree, target))
                .step(format_args!("mount /dev/{name}"))?;
        }
    }
    let flags = OFlags::RDWR | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    let empty_input = rustix::fs::openat(&dev, "null", flags, Mode::empty()).step("open /dev/null")?;
    Ok(Dev { null: open_node(&dev, "null").step("find /dev/null")?, empty_input, console })
}

fn open_node(dev: &OwnedFd, name: &str) -> io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    Ok(rustix::fs::openat(dev, name, flags, Mode::empty())?)
}

fn open_and_clone(dev: &OwnedFd, name: &str) -> io::Result<OwnedFd> {
    clone_tree(open_node(dev, name)?, "")
}

/// Mounts a device of the machine at the same path below `dev`.
fn bind_node(dev: &OwnedFd, path: &Path) -> io::Result<()> {
    attach(clone_private(&Path::new("/dev").join(path), 0)?, sys::make_file_in_root(dev, path)?)
}

fn create_node(dev: &OwnedFd, node: &Node) -> io::Result<()> {
    let parent = sys::make_dir_in_root(dev, node.path.parent().unwrap_or(Path::new("")))?;
    let Some(name) = node.path.file_name() else { return Ok(()) };
    match rustix::fs::mknodat(&parent, name, node.kind, Mode::from_raw_mode(node.mode), node.device) {
        Err(rustix::io::Errno::EXIST) => return Ok(()),
        other => other?,
    }
    let uid = rustix::fs::Uid::from_raw(node.owner.0);
    let gid = rustix::fs::Gid::from_raw(node.owner.1);
    Ok(rustix::fs::chownat(&parent, name, Some(uid), Some(gid), rustix::fs::AtFlags::SYMLINK_NOFOLLOW)?)
}

/// Mounts the devices of the specification.
pub fn attach_extra(rootfs: &OwnedFd, host: &HostDevices) -> Result<(), Failure> {
    for (path, tree) in &host.extra {
        sys::make_file_in_root(rootfs, path)
            .and_then(|target| attach(tree, target))
            .step(format_args!("mount device {}", path.display()))?;
    }
    Ok(())
}

/// Group of terminals (`tty`).
const TTY_GROUP: u32 = 5;

/// Mounts a new instance of `/dev/pts` for the container and returns its root.
pub fn mount_terminals(
    rootfs: &OwnedFd,
    user_namespace: Option<&UserNamespace>,
    label: Option<&str>,
) -> io::Result<OwnedFd> {
    let (_, own_group) = IdMap::of_node().file_owner(0, TTY_GROUP);
    let group = user_namespace.map_or(own_group, |namespace| namespace.outside_id(TTY_GROUP)).to_string();
    let options = [
        ("newinstance", None),
        ("ptmxmode", Some("0666")),
        ("mode", Some("0620")),
        ("gid", Some(group.as_str())),
    ];
    let mount = new_labelled_mount("devpts", &options, ATTR_NOSUID | ATTR_NOEXEC, label)?;
    attach_at(rootfs, "/dev/pts", &mount)?;
    Ok(mount)
}

/// Opens the `/dev/pts` of the running container; fails if the container has replaced it.
pub fn open_terminals() -> io::Result<OwnedFd> {
    const DEVPTS_SUPER_MAGIC: u32 = 0x1cd1;
    let root = rustix::fs::open("/", OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    let found = sys::open_in_root(&root, Path::new("/dev/pts"), OFlags::PATH | OFlags::DIRECTORY)?;
    match rustix::fs::fstatfs(&found)?.f_type as u32 == DEVPTS_SUPER_MAGIC {
        true => Ok(found),
        false => Err(io::Error::new(io::ErrorKind::InvalidInput, "/dev/pts is no longer a devpts")),
    }
}

/// Opens a new terminal, sends its master to the shim and returns its slave. Only descriptors are used, so
/// that no name or link can lead to another terminal or to a different kind of file.
pub fn open_terminal(terminals: &OwnedFd, parent: &ParentChannel) -> io::Result<OwnedFd> {
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    let master = rustix::fs::openat(terminals, "ptmx", flags, Mode::empty())?;
    rustix::pty::unlockpt(&master)?;
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let slave = rustix::pty::ioctl_tiocgptpeer(&master, flags)?;
    parent.send_terminal_master(&master);
    Ok(slave)
}

/// Mounts the container's terminal as `/dev/console`.
pub fn bind_console(slave: &OwnedFd, console: &OwnedFd) -> io::Result<()> {
    attach(clone_tree(slave, "")?, console)
}
