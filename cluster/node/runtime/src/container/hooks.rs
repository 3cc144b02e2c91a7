//! `createContainer` hooks of the OCI runtime specification, with which drivers of devices create links and update the
//! library cache. They run as root in the container's mount namespace, before its root directory changes.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::fs::Mode;
use serde_json::json;

use super::{Failure, Launch, Step};
use crate::spec::Hook;
use crate::sys;

const OCI_VERSION: &str = "1.2.0";
/// Maximum length of a hook's output in an error message, in characters.
const MAX_OUTPUT: usize = 1024;

/// Writes the `config.json` in which hooks look for the root file system. Returns its directory; `None` without hooks.
pub fn write_bundle(rootfs: &OwnedFd, launch: &Launch) -> io::Result<Option<PathBuf>> {
    if launch.hooks.is_empty() {
        return Ok(None);
    }
    let root = std::fs::read_link(format!("/proc/self/fd/{}", rootfs.as_raw_fd()))?;
    let config = json!({ "ociVersion": OCI_VERSION, "root": { "path": root } });
    with_usual_umask(|| std::fs::write(root.with_file_name("config.json"), config.to_string()))?;
    Ok(root.parent().map(Path::to_owned))
}

/// Runs the hooks one after the other.
pub fn run(bundle: &Path, launch: &Launch) -> Result<(), Failure> {
    let open = |name| File::open(format!("/proc/self/ns/{name}")).step("open the PID namespace");
    let own = open("pid")?;
    let of_children = open("pid_for_children")?;
    // Hooks have access to the machine's files: containers that share a PID namespace must not see them.
    sys::setns(&own, libc::CLONE_NEWPID).step("leave the shared PID namespace")?;
    let state = json!({ "ociVersion": OCI_VERSION, "id": launch.id, "status": "creating", "pid": std::process::id(), "bundle": bundle });
    for hook in &launch.hooks {
        with_usual_umask(|| execute(hook, bundle, &state.to_string()))
            .step(format_args!("run the hook {}", hook.path.display()))?;
    }
    sys::setns(&of_children, libc::CLONE_NEWPID).step("join the PID namespace again")
}

fn with_usual_umask<T>(work: impl FnOnce() -> T) -> T {
    let before = rustix::process::umask(Mode::from_raw_mode(0o022));
    let result = work();
    rustix::process::umask(before);
    result
}

fn execute(hook: &Hook, bundle: &Path, state: &str) -> io::Result<()> {
    // Written first: a hook need not read it.
    let (input, mut writer) = io::pipe()?;
    writer.write_all(state.as_bytes())?;
    drop(writer);
    let mut command = Command::new(&hook.path);
    if let Some((name, args)) = hook.args.split_first() {
        command.arg0(name).args(args);
    }
    command.env_clear().envs(hook.env.iter().filter_map(|variable| variable.split_once('=')));
    let output = command.current_dir(bundle).stdin(input).stdout(Stdio::null()).output()?;
    if output.status.success() {
        return Ok(());
    }
    let message: String = String::from_utf8_lossy(&output.stderr).trim().chars().take(MAX_OUTPUT).collect();
    Err(io::Error::other(format!("{}: {message}", output.status)))
}
