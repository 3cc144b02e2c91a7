//! Network namespaces: creates them, pins them under `/run/netns`, runs threads in them and removes them.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;

use anyhow::{Context, Result};
use rustix::mount::MountFlags;
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space};

/// Creates a namespace pinned at `path`, unless there is one.
pub fn ensure(path: &Path) -> Result<()> {
    if is_namespace(path) {
        return Ok(());
    }
    let dir = path.parent().context("the path of a namespace has no parent directory")?;
    std::fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
    File::create(path).with_context(|| format!("create {}", path.display()))?;
    let path = path.to_owned();
    on_thread(move || {
        // SAFETY: only changes the network namespace of this thread, which ends here.
        unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNET) }
            .context("create a network namespace (requires root with CAP_SYS_ADMIN)")?;
        let own = format!("/proc/self/task/{}/ns/net", rustix::thread::gettid().as_raw_nonzero());
        rustix::mount::mount(&own, &path, "", MountFlags::BIND, None)
            .with_context(|| format!("mount a network namespace at {}", path.display()))
    })
}

/// Unpins and removes the namespace at `path`. Succeeds if there is none.
pub fn remove(path: &Path) -> Result<()> {
    network::unpin_namespace(path).with_context(|| format!("remove {}", path.display()))
}

/// Returns whether a namespace is pinned at `path`, and not only an empty file left over.
pub fn is_namespace(path: &Path) -> bool {
    const NSFS_MAGIC: u64 = 0x6e73_6673;
    rustix::fs::statfs(path).is_ok_and(|stat| stat.f_type as u64 == NSFS_MAGIC)
}

/// Returns whether the network namespace of this process belongs to an outer user namespace, and so cannot be changed.
pub fn is_foreign() -> bool {
    runtime::rootless::is_rootless() && run_in(Path::new("/proc/self/ns/net"), || Ok(())).is_err()
}

/// Moves the calling thread into a namespace.
pub fn enter(namespace: BorrowedFd<'_>) -> io::Result<()> {
    Ok(move_into_link_name_space(namespace, Some(LinkNameSpaceType::Network))?)
}

/// Runs `work` on a new thread in the namespace at `path`.
pub fn run_in<T: Send + 'static>(
    path: &Path,
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let namespace = File::open(path).with_context(|| format!("open {}", path.display()))?;
    on_thread(move || {
        enter(namespace.as_fd()).context("enter a network namespace")?;
        work()
    })
}

fn on_thread<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let thread = std::thread::Builder::new().name("netns".into()).spawn(work).context("start a thread")?;
    thread.join().map_err(|_| anyhow::anyhow!("a thread in a network namespace panicked"))?
}

#[cfg(test)]
mod tests {
    use rustix::mount::{MountPropagationFlags, mount_bind_recursive, mount_change};

    use super::*;

    #[test]
    fn namespaces_are_removed_after_their_directory_was_mounted_over_itself() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().to_owned();
        let work = move || {
            // SAFETY: only changes the mount namespace of this thread, which ends here.
            unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNS) }?;
            mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
            let [before, other, after] = ["before", "other", "after"].map(|name| root.join(name));
            ensure(&before)?;
            // As the first `ip netns add` does.
            mount_bind_recursive(&root, &root)?;
            mount_change(&root, MountPropagationFlags::SHARED | MountPropagationFlags::REC)?;
            [&other, &after].into_iter().try_for_each(|path| ensure(path))?;
            [&before, &after, &after].into_iter().try_for_each(|path| remove(path))?;
            let mounts = base::system_file::read("/proc/thread-self/mountinfo")?;
            for (path, expected) in [(before, false), (other, true), (after, false)] {
                let is_mounted = mounts.contains(&*path.to_string_lossy());
                assert_eq!((is_mounted, path.exists()), (expected, expected), "{}", path.display());
            }
            Ok(())
        };
        on_thread(work).unwrap();
    }
}
