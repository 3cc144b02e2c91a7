//! The temporary directory of the copy.

use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};

/// Waits for the end of its input, and removes a directory. The server may still create a file during the first attempt.
const REMOVAL: &str = r#"trap '' HUP INT TERM; read -r line; rm -rf -- "$0" || rm -rf -- "$0""#;

/// A directory that only its owner can read. Another process removes it when this value is dropped, or this process dies.
pub struct Directory {
    path: PathBuf,
    remover: Child,
}

impl Directory {
    pub fn create() -> Result<Self> {
        let created = tempfile::Builder::new()
            .prefix("trireme-rehearsal-")
            .permissions(PermissionsExt::from_mode(0o700))
            .tempdir();
        let created = created.context("create a temporary directory: set TMPDIR to a writable one")?;
        let mut command = Command::new("/bin/sh");
        command.args(["-c", REMOVAL]).arg(created.path()).process_group(0);
        let remover = command
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .context("start /bin/sh")?;
        Ok(Self { path: created.keep(), remover })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // This closes its input first.
        if !self.remover.wait().is_ok_and(|status| status.success()) {
            eprintln!("Warning: cannot remove {}.", self.path.display());
        }
    }
}
