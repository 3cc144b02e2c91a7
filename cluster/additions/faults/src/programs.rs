//! Runs other programs, on the host or in a network namespace of the cluster.

use std::fs::File;
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// Runs a command, and returns its standard output. The error has all its output.
pub fn output(command: &mut Command) -> Result<String> {
    // In a group of its own: Ctrl-C must not end a program that undoes a fault.
    let output = command.process_group(0).stdin(Stdio::null()).output();
    let output = output.with_context(|| format!("run {command:?}"))?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    ensure!(output.status.success(), "{command:?}: {text}{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(text)
}

/// Returns a command that runs in the network namespace at `path`.
pub fn in_namespace(path: &Path, program: impl AsRef<Path>) -> Result<Command> {
    let namespace = open(path)?;
    let mut command = Command::new(program.as_ref());
    // SAFETY: one system call, which is safe between fork and exec.
    unsafe { command.pre_exec(move || enter(&namespace)) };
    Ok(command)
}

/// Opens a network namespace.
pub fn open(path: &Path) -> Result<File> {
    File::open(path).with_context(|| format!("open the network namespace {}", path.display()))
}

/// Moves the calling thread into a network namespace.
pub fn enter(namespace: &File) -> std::io::Result<()> {
    Ok(move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?)
}

/// Returns an error unless the programs with which faults are injected are installed.
pub fn check_installed() -> Result<()> {
    for (program, option, package) in [("nft", "--version", "nftables"), ("ip", "-V", "iproute2")] {
        output(Command::new(program).arg(option))
            .with_context(|| format!("faults need the program {program}: install the package {package}"))?;
    }
    Ok(())
}
