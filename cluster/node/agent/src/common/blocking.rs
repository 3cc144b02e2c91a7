//! Runs file system work on a thread for blocking operations.

use std::cell::Cell;
use std::io;

thread_local! {
    static MAY_WAIT_FOR_DISK: Cell<bool> = const { Cell::new(true) };
}

/// Returns `false` on the threads of [`run_on_own_runtime`], which must not even write the log themselves.
pub fn may_wait_for_disk() -> bool {
    MAY_WAIT_FOR_DISK.get()
}

/// Returns the result of `work`, with the error as text.
pub async fn run<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, String> {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result.map_err(|e| e.to_string()),
        Err(error) => Err(error.to_string()),
    }
}

/// Runs `work` on a thread of its own. For storage that may never respond: all pods share the few threads of [`run`].
pub async fn run_apart<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    let (sender, result) = tokio::sync::oneshot::channel();
    // The caller may have been cancelled.
    std::thread::Builder::new().name("storage".to_owned()).spawn(move || drop(sender.send(work())))?;
    result.await.map_err(|_| io::Error::other("thread panicked"))
}

/// Runs `work` like [`run_apart`] if it may hang, and else on a shared thread.
pub async fn run_apart_if<T: Send + 'static>(
    may_hang: bool,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    if may_hang {
        run_apart(work).await
    } else {
        tokio::task::spawn_blocking(work).await.map_err(io::Error::other)
    }
}

/// Runs a future on a thread and a runtime of its own, until the returned one is dropped. For work that must go on while other
/// tasks wait for a disk.
pub async fn run_on_own_runtime<T: Send + 'static>(
    name: &str,
    work: impl Future<Output = T> + Send + 'static,
) -> io::Result<T> {
    let (mut sender, result) = tokio::sync::oneshot::channel();
    std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        MAY_WAIT_FOR_DISK.set(false);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let until_dropped = async {
            tokio::select! {
                output = work => Some(output),
                () = sender.closed() => None,
            }
        };
        let output = runtime.map(|runtime| runtime.block_on(until_dropped)).transpose();
        // The caller may have ended meanwhile.
        let _ = output.map(|output| sender.send(output));
    })?;
    result.await.map_err(|_| io::Error::other("thread panicked"))?
}
