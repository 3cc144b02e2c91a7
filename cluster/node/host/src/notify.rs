//! Readiness notification by systemd's protocol (sd_notify(3)): `READY=1` is sent to the datagram socket in
//! `NOTIFY_SOCKET`. Units of `Type=notify` and `trireme local up` use it.

use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

const VARIABLE: &str = "NOTIFY_SOCKET";

/// Reports that this process is ready. Does nothing without a listener.
pub fn ready(name: &str) {
    let Some(path) = std::env::var_os(VARIABLE) else { return };
    let sent = UnixDatagram::unbound()
        .and_then(|socket| socket.send_to(format!("READY=1\nSTATUS={name}").as_bytes(), path));
    if let Err(error) = sent {
        tracing::warn!(%error, name, "readiness notification failed");
    }
}

/// Receives notifications.
pub struct Listener {
    socket: UnixDatagram,
    path: PathBuf,
}

impl Listener {
    /// Binds the socket. Its path must have at most 107 bytes.
    pub fn open(path: &Path) -> Result<Listener> {
        if let Some(dir) = path.parent() {
            std::fs::create_dir_all(dir)?;
        }
        match std::fs::remove_file(path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error.into()),
            _ => {}
        }
        let socket = UnixDatagram::bind(path).with_context(|| format!("bind {}", path.display()))?;
        Ok(Listener { socket, path: path.to_owned() })
    }

    /// Returns the environment variable for processes that should notify this listener.
    pub fn variable(&self) -> (&'static str, String) {
        (VARIABLE, self.path.display().to_string())
    }

    /// Returns the name of the next process that becomes ready; `None` after the timeout.
    pub fn next(&self, timeout: Duration) -> Result<Option<String>> {
        let deadline = Instant::now() + timeout;
        let mut buffer = [0; 256];
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(None);
            }
            self.socket.set_read_timeout(Some(left))?;
            let length = match self.socket.recv(&mut buffer) {
                Ok(length) => length,
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => return Ok(None),
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error).context("receive a readiness notification"),
            };
            if let Some(name) = ready_name(&buffer[..length]) {
                return Ok(Some(name));
            }
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        // Errors do not matter: the socket is in a temporary directory, and the next `open` replaces it.
        let _ = std::fs::remove_file(&self.path);
    }
}

fn ready_name(message: &[u8]) -> Option<String> {
    let text = std::str::from_utf8(message).ok()?;
    let mut lines = text.lines();
    lines.any(|line| line == "READY=1").then_some(())?;
    text.lines().find_map(|line| line.strip_prefix("STATUS=")).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_readiness_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let listener = Listener::open(&dir.path().join("n.sock")).unwrap();
        let sender = UnixDatagram::unbound().unwrap();
        sender.send_to(b"STATUS=starting", &listener.path).unwrap();
        sender.send_to(b"READY=1\nSTATUS=server-2", &listener.path).unwrap();
        assert_eq!(listener.next(Duration::from_secs(5)).unwrap().as_deref(), Some("server-2"));
        assert_eq!(listener.next(Duration::from_millis(1)).unwrap(), None);
    }
}
