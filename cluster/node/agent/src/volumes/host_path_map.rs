//! Paths of a node that stand for other paths of the host: those of a node of a local cluster.
//!
//! Invariant: with an entry for `/`, no path leads to a writable file of the host, except through another entry.

use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

/// Programs and facts of the host that a node shows, read-only.
const SYSTEM_PATHS: [&str; 21] = [
    "/bin",
    "/boot",
    "/etc/ca-certificates",
    "/etc/group",
    "/etc/hosts",
    "/etc/localtime",
    "/etc/lsb-release",
    "/etc/machine-id",
    "/etc/os-release",
    "/etc/passwd",
    "/etc/pki/ca-trust",
    "/etc/pki/tls/certs",
    "/etc/resolv.conf",
    "/etc/ssl/certs",
    "/etc/timezone",
    "/lib",
    "/lib64",
    "/run/netns",
    "/run/udev",
    "/sbin",
    "/usr",
];
/// Interfaces of the kernel, which all nodes share with the host.
const KERNEL_DIRS: [&str; 3] = ["/dev", "/proc", "/sys"];
/// Directories in those that each node has for itself.
const UNSHARED_DIRS: [&str; 2] = ["/dev/shm", "/usr/local"];
/// Directories that manifests expect on any node, with their modes.
const USUAL_DIRS: [(u32, &[&str]); 2] = [
    (
        0o755,
        &["etc", "home", "media", "mnt", "opt", "root", "run", "srv", "usr/local/bin", "var/lib", "var/log"],
    ),
    (0o1777, &["dev/shm", "tmp", "var/tmp"]),
];
/// The kernel's limit of symbolic links in a path.
const LINKS_MAX: usize = 40;

/// An invalid entry of a [`HostPathMap`].
#[derive(Debug, thiserror::Error)]
#[error("invalid entry {0:?}: must be NODE_PATH=HOST_PATH or NODE_PATH=HOST_PATH:ro, with absolute paths")]
pub struct HostPathMapError(String);

/// The place of a node's path on the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MappedPath {
    pub path: PathBuf,
    pub read_only: bool,
    pub owner: PathOwner,
}

/// Owner of the files at a [`MappedPath`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PathOwner {
    /// The user has mounted them.
    User,
    /// They are in the agent's data directory.
    Node,
    /// They belong to the host's operating system.
    System,
    Kernel,
}

/// Host paths by node path. The longest node path that contains a path applies to it, and of equal ones the last.
#[derive(Clone, Debug, Default)]
pub struct HostPathMap(Vec<(PathBuf, MappedPath)>);

impl HostPathMap {
    /// Parses entries of the form `NODE_PATH=HOST_PATH[:ro]`.
    pub fn parse(entries: &[String]) -> Result<HostPathMap, HostPathMapError> {
        let parse = |entry: &str| {
            let (node, host) = entry.split_once('=')?;
            let path = Path::new(host.strip_suffix(":ro").unwrap_or(host));
            let target = MappedPath {
                path: path.to_owned(),
                read_only: host.ends_with(":ro"),
                owner: PathOwner::User,
            };
            (Path::new(node).is_absolute() && path.is_absolute())
                .then(|| (normalize(Path::new(node)), target))
        };
        let parsed = entries.iter().map(|entry| parse(entry).ok_or_else(|| HostPathMapError(entry.clone())));
        parsed.collect::<Result<_, _>>().map(HostPathMap)
    }

    /// Returns the place of `path` on the host, if another entry than that for `/` applies to it.
    pub fn find(&self, path: &Path) -> Option<MappedPath> {
        let path = normalize(path);
        let entries = self.0.iter().filter(|(node, _)| node.parent().is_some());
        let matches = entries.filter_map(|(node, host)| Some((node, host, path.strip_prefix(node).ok()?)));
        let (_, host, rest) = matches.max_by_key(|(node, ..)| node.components().count())?;
        // `join` would append a slash to the name of a mapped file.
        Some(MappedPath { path: host.path.iter().chain(rest).collect(), ..*host })
    }

    /// Returns the directory that stands for `/`.
    pub fn root(&self) -> Option<&Path> {
        self.0.iter().rfind(|(node, _)| node.parent().is_none()).map(|(_, host)| host.path.as_path())
    }

    /// Creates the usual directories of a machine in the directory that stands for `/`. Blocking.
    pub fn prepare_root(&self) -> io::Result<()> {
        let Some(root) = self.root() else { return Ok(()) };
        let link = root.join("var/run");
        if link.symlink_metadata().is_ok() {
            return Ok(());
        }
        for (mode, names) in USUAL_DIRS {
            for dir in names.iter().map(|name| root.join(name)) {
                fs::create_dir_all(&dir)?;
                fs::set_permissions(&dir, fs::Permissions::from_mode(mode))?;
            }
        }
        std::os::unix::fs::symlink("../run", link)
    }

    /// Returns the place of `path` on the host; `None` if the map does not apply to it. Symbolic links lead to other paths of
    /// the node. `is_of_agent` tells the agent's files, which stay where they are. Blocking.
    ///
    /// # Errors
    /// The links form a loop.
    pub fn resolve(
        &self,
        path: &Path,
        is_of_agent: impl Fn(&Path) -> bool,
    ) -> io::Result<Option<MappedPath>> {
        let mut path = normalize(path);
        let of_node = |path| MappedPath { path, read_only: false, owner: PathOwner::Node };
        let mounted = |path: &Path| {
            self.find(path).map(|found| if is_of_agent(&found.path) { of_node(found.path) } else { found })
        };
        let Some(root) = self.root() else {
            return Ok(if is_of_agent(&path) { None } else { mounted(&path) });
        };
        let place = |path: &Path| {
            let own = || of_node(root.iter().chain(path.strip_prefix("/").unwrap_or(path)).collect());
            mounted(path).or_else(|| of_host(path)).unwrap_or_else(own)
        };
        for _ in 0..LINKS_MAX {
            if is_of_agent(&path) {
                return Ok(Some(of_node(path)));
            }
            let follow = |part: &Path| {
                let target = link_target(&place(part), root)?;
                Some(part.parent()?.join(target).join(path.strip_prefix(part).ok()?))
            };
            match Vec::from_iter(path.ancestors()).into_iter().rev().find_map(follow) {
                Some(next) => path = normalize(&next),
                None => return Ok(Some(place(&path))),
            }
        }
        Err(rustix::io::Errno::LOOP.into())
    }
}

/// Returns the place of a path that nodes share with the host.
fn of_host(path: &Path) -> Option<MappedPath> {
    let is_in = |dirs: &[&str]| dirs.iter().any(|dir| path.starts_with(dir));
    if is_in(&UNSHARED_DIRS) || !(is_in(&SYSTEM_PATHS) || is_in(&KERNEL_DIRS)) {
        return None;
    }
    let kind = fs::metadata(path).ok()?.file_type();
    // The devices in a read-only `/dev` still work.
    let is_device = kind.is_block_device() || kind.is_char_device();
    let (owner, read_only) = match is_in(&KERNEL_DIRS) {
        true => (PathOwner::Kernel, path.starts_with("/dev") && !is_device),
        false => (PathOwner::System, true),
    };
    Some(MappedPath { path: path.to_owned(), read_only, owner })
}

/// Returns the target of a link that could lead to other writable files of the host.
fn link_target(place: &MappedPath, root: &Path) -> Option<PathBuf> {
    match place.owner {
        PathOwner::System => None,
        PathOwner::Node if !place.path.starts_with(root) => None,
        // The link to a namespace has a target such as `net:[1]`.
        PathOwner::Kernel => {
            fs::read_link(&place.path).ok().filter(|to| !to.to_string_lossy().contains(":["))
        }
        PathOwner::Node | PathOwner::User => fs::read_link(&place.path).ok(),
    }
}

/// Resolves `..` without the file system, so that it cannot lead out of a host path.
fn normalize(path: &Path) -> PathBuf {
    let mut normal = PathBuf::new();
    for part in path.components() {
        if part == Component::ParentDir {
            normal.pop();
        } else {
            normal.push(part);
        }
    }
    normal
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_node_path_applies_by_whole_components() {
        let entries = ["/src/doc/=/h/a=b:ro", "/src=/old", "/src=/h/src", "/etc/app.conf=/h/app.conf"];
        let map = HostPathMap::parse(&entries.map(String::from)).unwrap();
        for (path, expected) in [
            ("/src", Some(("/h/src", false))),
            ("//src/./lib/", Some(("/h/src/lib", false))),
            ("/src/doc/x", Some(("/h/a=b/x", true))),
            ("/src/doc/../x", Some(("/h/src/x", false))),
            ("/../src/x/../doc", Some(("/h/a=b", true))),
            ("/etc/app.conf", Some(("/h/app.conf", false))),
            ("/src/../secret", None),
            ("/src2", None),
            ("/etc", None),
            ("src", None),
        ] {
            let found = map.find(Path::new(path));
            assert_eq!(
                found.as_ref().map(|to| (to.path.to_str().unwrap(), to.read_only)),
                expected,
                "{path}"
            );
        }
    }

    #[test]
    fn only_mounted_directories_of_the_host_are_writable() {
        let dir = tempfile::tempdir().unwrap();
        let base = dir.path().display().to_string();
        let entries = ["/=@/node/files", "/src=@/src", "/var/lib/kubelet=@/node"];
        let map = HostPathMap::parse(&entries.map(|entry| entry.replace('@', &base))).unwrap();
        map.prepare_root().unwrap();
        fs::create_dir(dir.path().join("src")).unwrap();
        for (link, target) in [
            ("node/files/opt/out", "/home"),
            ("src/up", "../../../srv"),
            ("src/near", "a"),
            ("src/loop", "loop"),
        ] {
            std::os::unix::fs::symlink(target, dir.path().join(link)).unwrap();
        }
        let resolve = |path: &str| {
            map.resolve(Path::new(&path.replace('@', &base)), |path| {
                path.starts_with(dir.path().join("node"))
            })
        };
        for (path, expected) in [
            ("/", "@/node/files"),
            ("/data/db", "@/node/files/data/db"),
            ("/etc", "@/node/files/etc"),
            ("/etc/shadow", "@/node/files/etc/shadow"),
            ("/var/run/docker.sock", "@/node/files/run/docker.sock"),
            ("/usr/local/bin", "@/node/files/usr/local/bin"),
            ("/usr/absent", "@/node/files/usr/absent"),
            ("/dev/shm/a", "@/node/files/dev/shm/a"),
            ("/opt/out/me", "@/node/files/home/me"),
            ("/src/up/a", "@/node/files/srv/a"),
            ("/proc/self/root/home", "@/node/files/home"),
            ("/usr/../home", "@/node/files/home"),
            ("@/node/../other", "@/node/files@/other"),
            ("@/node/pods", "@/node/pods"),
            ("/var/lib/kubelet/pods", "@/node/pods"),
            ("/src/near", "@/src/a"),
            ("/usr/lib", "/usr/lib:ro"),
            ("/etc/passwd", "/etc/passwd:ro"),
            ("/dev", "/dev:ro"),
            ("/dev/null", "/dev/null"),
            ("/proc/sys", "/proc/sys"),
        ] {
            let found = resolve(path).unwrap().unwrap();
            let shown = format!("{}{}", found.path.display(), if found.read_only { ":ro" } else { "" });
            assert_eq!(shown, expected.replace('@', &base), "{path}");
        }
        assert!(resolve("/src/loop").is_err());
    }

    #[test]
    fn an_invalid_entry_is_named() {
        for entry in ["", "/a", "a=/b", "/a=b", "/a=:ro", "=/b"] {
            let error = HostPathMap::parse(&[entry.to_owned()]).unwrap_err();
            assert!(error.to_string().contains(&format!("{entry:?}")), "{error}");
        }
    }
}
