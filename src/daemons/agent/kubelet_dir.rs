//! `/var/lib/kubelet`, where CSI drivers, device plugins and backup programs expect the node's files: a link to the agent's
//! data directory. The directory of an earlier kubelet is moved aside, and `trireme reset` moves it back.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Default data directory of a kubelet.
pub const KUBELET_DIR: &str = "/var/lib/kubelet";

/// The agent's data directory cannot be linked at `link`.
#[derive(Debug, thiserror::Error)]
#[error("CSI drivers and device plugins will not find this node at {link}: {obstacle}")]
pub struct NotLinked {
    link: PathBuf,
    obstacle: Obstacle,
}

#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error("a kubelet uses it. Stop and disable the kubelet, or start the agent with --network-only")]
    Kubelet,
    #[error("pods have CSI volumes at {0}. Drain the node, and restart the agent")]
    CsiVolumes(PathBuf),
    #[error("it is a mount point. Unmount it, or mount that disk at {0}")]
    MountPoint(PathBuf),
    #[error("it exists, and so does {0}. Remove one of them")]
    AsideExists(PathBuf),
    #[error("{0}")]
    Io(io::Error),
}

fn aside(link: &Path) -> PathBuf {
    link.with_extension("before-trireme")
}

/// Returns the target as a relative path if possible: pods mount the machine's root at another path.
fn target<'d>(link: &Path, data_dir: &'d Path) -> &'d Path {
    link.parent().and_then(|parent| data_dir.strip_prefix(parent).ok()).unwrap_or(data_dir)
}

fn is_own(link: &Path, data_dir: &Path) -> bool {
    fs::read_link(link).is_ok_and(|found| found == data_dir || found == target(link, data_dir))
}

fn leads_to(link: &Path, data_dir: &Path) -> bool {
    matches!((link.canonicalize(), data_dir.canonicalize()), (Ok(reached), Ok(wanted)) if reached == wanted)
}

/// Returns the path by which CSI drivers find the data directory.
pub fn for_drivers(data_dir: &Path) -> PathBuf {
    if leads_to(Path::new(KUBELET_DIR), data_dir) { KUBELET_DIR.into() } else { data_dir.into() }
}

/// Checks that the link can be made. Changes nothing.
pub fn check(link: &Path, data_dir: &Path) -> Result<(), NotLinked> {
    let Ok(existing) = fs::symlink_metadata(link) else { return Ok(()) };
    if is_own(link, data_dir) || leads_to(link, data_dir) {
        return Ok(());
    }
    let parent = link.parent().and_then(|parent| fs::metadata(parent).ok());
    let obstacle = if has_kubelet() {
        Obstacle::Kubelet
    } else if has_csi_volumes(data_dir) {
        Obstacle::CsiVolumes(data_dir.to_owned())
    } else if parent.is_none_or(|parent| parent.dev() != existing.dev()) {
        Obstacle::MountPoint(data_dir.to_owned())
    } else if fs::symlink_metadata(aside(link)).is_ok() {
        Obstacle::AsideExists(aside(link))
    } else {
        return Ok(());
    };
    Err(NotLinked { link: link.to_owned(), obstacle })
}

/// The link would change the paths that the drivers know.
fn has_csi_volumes(data_dir: &Path) -> bool {
    let entries = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten();
    entries(data_dir.join("pods"))
        .any(|pod| entries(pod.path().join("volumes/kubernetes.io~csi")).next().is_some())
}

/// Returns whether a kubelet runs, or starts with the machine.
fn has_kubelet() -> bool {
    let is_enabled =
        |unit| Path::new(&format!("/etc/systemd/system/multi-user.target.wants/{unit}.service")).exists();
    let is_kubelet = |name: String| ["kubelet", "k3s-server", "k3s-agent"].contains(&name.trim());
    ["kubelet", "k3s", "k3s-agent"].into_iter().any(is_enabled)
        || fs::read_dir("/proc")
            .into_iter()
            .flatten()
            .flatten()
            .any(|process| fs::read_to_string(process.path().join("comm")).is_ok_and(is_kubelet))
}

/// Makes the link.
pub fn link(link: &Path, data_dir: &Path) -> Result<(), NotLinked> {
    check(link, data_dir)?;
    replace(link, data_dir)
        .map_err(|error| NotLinked { link: link.to_owned(), obstacle: Obstacle::Io(error) })
}

fn replace(link: &Path, data_dir: &Path) -> io::Result<()> {
    let target = target(link, data_dir);
    let staged = link.with_extension("new-link");
    let leads_there = leads_to(link, data_dir);
    if leads_there && fs::read_link(link).ok().is_none_or(|found| found == target || found != data_dir) {
        return Ok(());
    }
    if !leads_there && fs::symlink_metadata(link).is_ok() {
        fs::rename(link, aside(link))?;
        tracing::info!(to = %aside(link).display(), "directory of the kubelet moved");
    }
    if staged.is_symlink() {
        fs::remove_file(&staged)?;
    }
    std::os::unix::fs::symlink(target, &staged)?;
    fs::rename(staged, link)
}

/// Removes the link, and moves the directory of the earlier kubelet back.
pub fn unlink(link: &Path, data_dir: &Path) -> io::Result<()> {
    if !is_own(link, data_dir) {
        return Ok(());
    }
    fs::remove_file(link)?;
    if fs::symlink_metadata(aside(link)).is_ok() { fs::rename(aside(link), link) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_directory_of_a_kubelet_is_moved_aside_and_back() {
        let root = tempfile::tempdir().unwrap();
        let kubelet = root.path().join("kubelet");
        let data = root.path().join("trireme/agent");
        fs::create_dir_all(&data).unwrap();
        fs::create_dir_all(kubelet.join("pki")).unwrap();
        for _ in 0..2 {
            replace(&kubelet, &data).unwrap();
            assert_eq!(fs::read_link(&kubelet).unwrap(), Path::new("trireme/agent"));
        }
        unlink(&kubelet, &data).unwrap();
        assert!(kubelet.join("pki").is_dir() && !aside(&kubelet).exists());

        fs::create_dir(aside(&kubelet)).unwrap();
        assert!(link(&kubelet, &data).unwrap_err().to_string().contains("will not find this node"));
        fs::remove_dir_all(&kubelet).unwrap();
        // Release 0.2 made an absolute link.
        std::os::unix::fs::symlink(&data, &kubelet).unwrap();
        link(&kubelet, &data).unwrap();
        assert_eq!(fs::read_link(&kubelet).unwrap(), Path::new("trireme/agent"));
    }
}
