//! Runs code in another network namespace, and removes pinned ones.
//!
//! A network namespace is a property of a thread, so that the code runs on a new thread, which ends
//! afterwards: a worker of the tokio runtime never leaves its namespace.

use std::fs::{self, File};
use std::future::Future;
use std::io;
use std::path::Path;

use rustix::mount::{MountPropagationFlags, UnmountFlags, mount_change, unmount};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space};
use std::os::fd::AsFd;
use tokio::sync::oneshot;

/// Opens a network namespace, for example `/proc/PID/ns/net`.
pub fn open(path: &Path) -> io::Result<File> {
    File::open(path)
}

/// Runs `work` in `namespace`, on a new thread with its own tokio runtime.
pub async fn run<F, Fut, T>(namespace: &File, work: F) -> io::Result<T>
where
    F: FnOnce() -> Fut + Send + 'static,
    Fut: Future<Output = T>,
    T: Send + 'static,
{
    let namespace = namespace.try_clone()?;
    run_after(move || enter(&namespace), work).await
}

/// Runs `work` in a new, empty namespace, which is removed afterwards.
pub async fn run_in_new<F, Fut, T>(work: F) -> io::Result<T>
where
    F: FnOnce() -> Fut + Send + 'static,
    Fut: Future<Output = T>,
    T: Send + 'static,
{
    // SAFETY: the flag unshares no file descriptors.
    run_after(|| Ok(unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNET) }?), work).await
}

async fn run_after<F, Fut, T>(
    switch: impl FnOnce() -> io::Result<()> + Send + 'static,
    work: F,
) -> io::Result<T>
where
    F: FnOnce() -> Fut + Send + 'static,
    Fut: Future<Output = T>,
    T: Send + 'static,
{
    let (done, result) = oneshot::channel();
    std::thread::Builder::new().name("netns".into()).spawn(move || {
        let outcome = switch()
            .and_then(|()| tokio::runtime::Builder::new_current_thread().enable_all().build())
            .map(|runtime| runtime.block_on(work()));
        // The caller may have been cancelled.
        let _ = done.send(outcome);
    })?;
    result.await.unwrap_or_else(|_| Err(io::Error::other("the thread in the namespace panicked")))
}

/// Moves the calling thread into `namespace` permanently.
pub fn enter(namespace: &File) -> io::Result<()> {
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
    Ok(())
}

/// Removes the file at which a namespace is pinned, with its mounts. Succeeds if it does not exist.
pub fn unpin(path: &Path) -> io::Result<()> {
    match unmount_and_remove(path) {
        // The machine's first `ip netns add` mounts the directory over itself. That copies the pin, and hides the original.
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
            let removed = std::thread::scope(|scope| scope.spawn(|| remove_hidden(path)).join());
            removed.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        }
        result => result,
    }
}

fn unmount_and_remove(path: &Path) -> io::Result<()> {
    const NSFS_MAGIC: u64 = 0x6e73_6673;
    while rustix::fs::statfs(path).is_ok_and(|stat| stat.f_type as u64 == NSFS_MAGIC) {
        unmount(path, UnmountFlags::DETACH)?;
    }
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Uncovers a pin in a private copy of the mounts, and removes its file there: the kernel then removes its mounts in all
/// other mount namespaces. Moves the calling thread into that copy permanently.
fn remove_hidden(path: &Path) -> io::Result<()> {
    // SAFETY: the flag unshares no file descriptors.
    unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNS) }?;
    mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
    unmount(path.parent().unwrap_or(path), UnmountFlags::DETACH)?;
    unmount_and_remove(path)
}
