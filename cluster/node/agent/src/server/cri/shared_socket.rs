//! A second CRI socket at CRI-O's path, where Falco and crictl look by default. Clients of containerd's paths expect
//! containerd's own API, too.
//!
//! `crio.sock` is a link to a socket beside it: that shows its owner, and resolves in pods that mount the directory.

use std::fs;
use std::io;
use std::path::Path;

use tokio::net::UnixListener;

/// Directory of the socket on a machine.
pub const CRI_SOCKET_DIR: &str = "/run/crio";
const LINK: &str = "crio.sock";
const SOCKET: &str = "trireme.sock";

/// Listens in `dir`. Returns `None` if the path belongs to another program.
pub fn listen(dir: &Path) -> io::Result<Option<UnixListener>> {
    let has_link = has_own_link(dir);
    if !has_link && fs::symlink_metadata(dir.join(LINK)).is_ok() {
        return Ok(None);
    }
    let listener = grpc::listen(&dir.join(SOCKET))?;
    if !has_link {
        std::os::unix::fs::symlink(SOCKET, dir.join(LINK))?;
    }
    Ok(Some(listener))
}

/// Removes an agent's socket and link from `dir`, and `dir` if it is empty then.
pub fn remove_cri_socket(dir: &Path) -> io::Result<()> {
    if has_own_link(dir) {
        fs::remove_file(dir.join(LINK))?;
    }
    match fs::remove_file(dir.join(SOCKET)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        removed => removed?,
    }
    let _in_use = fs::remove_dir(dir);
    Ok(())
}

fn has_own_link(dir: &Path) -> bool {
    fs::read_link(dir.join(LINK)).is_ok_and(|target| target == Path::new(SOCKET))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_socket_of_another_runtime_is_neither_replaced_nor_removed() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("crio");
        for _ in 0..2 {
            assert!(listen(&dir).unwrap().is_some());
        }
        remove_cri_socket(&dir).unwrap();
        assert!(!dir.exists());

        let _other = grpc::listen(&dir.join(LINK)).unwrap();
        assert!(listen(&dir).unwrap().is_none());
        remove_cri_socket(&dir).unwrap();
        assert!(dir.join(LINK).exists());
    }
}
