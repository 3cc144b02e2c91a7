//! Programs that tests need on the machine. Missing ones are installed from Debian packages.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

/// Serializes installations: tests of one program run concurrently.
static INSTALLING: Mutex<()> = Mutex::new(());

/// Returns the path of a statically linked busybox, which runs in a container without libraries.
pub fn busybox() -> PathBuf {
    let _installing = INSTALLING.lock().expect("no installation panicked");
    // The package `busybox` is dynamically linked and may be installed already.
    let path = PathBuf::from("/bin/busybox");
    let is_static = std::fs::read(&path).is_ok_and(|bytes| !contains(&bytes, b"/lib64/ld-linux"));
    if !is_static {
        install("busybox-static");
    }
    path
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

/// Returns the path of `program`. Installs `package` if it is missing.
pub fn installed(program: &str, package: &str) -> PathBuf {
    let _installing = INSTALLING.lock().expect("no installation panicked");
    on_path(program).unwrap_or_else(|| {
        install(package);
        on_path(program).unwrap_or_else(|| panic!("package {package} does not contain {program}"))
    })
}

/// Installs `package` unless `file` exists.
pub fn brought(file: &Path, package: &str) {
    let _installing = INSTALLING.lock().expect("no installation panicked");
    if !file.exists() {
        install(package);
        assert!(file.exists(), "package {package} does not contain {}", file.display());
    }
}

fn on_path(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|dir| dir.join(program)).find(|file| file.exists())
}

/// Installs a Debian package. apt-get waits up to 300 s for the lock of another process.
fn install(package: &str) {
    let apt = |arguments: &[&str]| {
        let mut command = Command::new("apt-get");
        command.args(["-o", "DPkg::Lock::Timeout=300"]).args(arguments);
        command.env("DEBIAN_FRONTEND", "noninteractive").output().expect("apt-get runs")
    };
    println!("installing {package}");
    apt(&["update", "-qq"]);
    let output = apt(&["install", "-y", "-qq", "--no-install-recommends", package]);
    assert!(output.status.success(), "install {package}: {}", String::from_utf8_lossy(&output.stderr));
}
