//! Runs file system work on a thread for blocking operations.

use std::io;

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
