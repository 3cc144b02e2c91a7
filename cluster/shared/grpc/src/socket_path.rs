//! Paths of Unix sockets in directories of any depth.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

/// Longest path in the address of a socket.
const MAX_BYTES: usize = 107;

/// A path for `bind` and `connect`. It is valid while this value lives.
pub struct SocketPath {
    path: PathBuf,
    _directory: Option<File>,
}

impl SocketPath {
    /// Replaces the directory of a path that is too long with a file descriptor.
    pub fn new(socket: &Path) -> io::Result<SocketPath> {
        match socket.parent().zip(socket.file_name()) {
            Some((parent, name)) if socket.as_os_str().len() > MAX_BYTES => {
                let directory = File::open(parent)?;
                let path = Path::new("/proc/self/fd").join(directory.as_raw_fd().to_string()).join(name);
                Ok(SocketPath { path, _directory: Some(directory) })
            }
            _ => Ok(SocketPath { path: socket.to_owned(), _directory: None }),
        }
    }

    pub fn as_path(&self) -> &Path {
        &self.path
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::{UnixListener, UnixStream};

    use super::*;

    #[test]
    fn a_socket_in_a_deep_directory_accepts_connections() {
        let dir = tempfile::Builder::new().prefix(&"d".repeat(MAX_BYTES)).tempdir().unwrap();
        let socket = dir.path().join("a.sock");
        let _listener = UnixListener::bind(SocketPath::new(&socket).unwrap().as_path()).unwrap();
        assert!(socket.exists());
        UnixStream::connect(SocketPath::new(&socket).unwrap().as_path()).unwrap();
    }
}
