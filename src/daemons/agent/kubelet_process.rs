//! A process that only shows the command line `trireme/kubelet --root-dir=DIR`. Installers of CSI drivers, such as Longhorn's,
//! find the node's directory by looking for a program named `kubelet` with that option. It ends with the agent.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use tokio::process::Command;

const FIRST_ARGUMENT: &str = "trireme/kubelet";
const RESTART_DELAY: Duration = Duration::from_secs(5);

pub fn is_called() -> bool {
    std::env::args_os().next().is_some_and(|first| first == FIRST_ARGUMENT)
}

/// Waits until the agent closes the standard input.
pub fn run() -> ExitCode {
    // Programs that look for a running kubelet by its name, as the agent does, must not find this process.
    let waited = rustix::thread::set_name(c"trireme-kubelet")
        .map_err(io::Error::from)
        .and_then(|()| io::copy(&mut io::stdin(), &mut io::sink()));
    if waited.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Keeps the process running until this future is dropped.
pub async fn keep_running(root_dir: PathBuf) {
    loop {
        if let Err(error) = run_once(&root_dir).await {
            tracing::warn!(%error, "cannot start the process by which Longhorn finds the node's directory");
        }
        tokio::time::sleep(RESTART_DELAY).await;
    }
}

async fn run_once(root_dir: &Path) -> io::Result<()> {
    let mut option = OsString::from("--root-dir=");
    option.push(root_dir);
    let mut command = Command::new("/proc/self/exe");
    let mut child = command.arg0(FIRST_ARGUMENT).arg(option).env_clear().stdin(Stdio::piped()).spawn()?;
    // `wait` would close it.
    let _input = child.stdin.take();
    child.wait().await.map(drop)
}
