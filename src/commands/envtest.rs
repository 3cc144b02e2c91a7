//! `trireme envtest`: prepares a directory for `KUBEBUILDER_ASSETS`, with links to this program and to kubectl.

use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use sha2::{Digest, Sha256};

use crate::daemons::envtest::PROGRAMS;

/// Options of `trireme envtest`.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Directory for the links etcd, kube-apiserver and kubectl [default: one for this user and program in $TMPDIR].
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

pub fn run(options: &Options) -> Result<()> {
    let program = std::env::current_exe().context("find the path of this program")?;
    let dir = match &options.dir {
        Some(dir) => std::path::absolute(dir)
            .and_then(|dir| std::fs::create_dir_all(&dir).map(|()| dir))
            .with_context(|| format!("create --dir {}", dir.display()))?,
        None => default_dir(&program)?,
    };
    for (name, _) in PROGRAMS {
        link(&program, &dir.join(name))?;
    }
    match find_kubectl(&dir) {
        Some(kubectl) => link(&kubectl, &dir.join("kubectl"))?,
        None if dir.join("kubectl").exists() => {}
        None => eprintln!(
            "trireme: kubectl is not on the PATH. If your tests run it, install it and repeat this command"
        ),
    }
    println!("{}", dir.display());
    Ok(())
}

/// Creates the default directory. Its name is predictable, so it must not belong to another user.
fn default_dir(program: &Path) -> Result<PathBuf> {
    let user = rustix::process::geteuid().as_raw();
    let hash = hex::encode(&Sha256::digest(program.as_os_str().as_encoded_bytes())[..4]);
    let dir = std::path::absolute(std::env::temp_dir())?.join(format!("trireme-envtest-{user}-{hash}"));
    let created = std::fs::DirBuilder::new().recursive(true).mode(0o755).create(&dir);
    let found = created.and_then(|()| dir.symlink_metadata());
    let found =
        found.with_context(|| format!("create {}; --dir selects another directory", dir.display()))?;
    let is_own = found.is_dir() && found.uid() == user && found.mode() & 0o022 == 0;
    ensure!(is_own, "other users can change {}: remove it, or set --dir", dir.display());
    Ok(dir)
}

/// Returns the first kubectl on the PATH outside of `dir`.
fn find_kubectl(dir: &Path) -> Option<PathBuf> {
    let is_other =
        |entry: &PathBuf| entry.is_absolute() && entry.canonicalize().ok() != dir.canonicalize().ok();
    let is_program =
        |path: &PathBuf| path.metadata().is_ok_and(|found| found.is_file() && found.mode() & 0o111 != 0);
    std::env::split_paths(&std::env::var_os("PATH")?)
        .filter(is_other)
        .map(|entry| entry.join("kubectl"))
        .find(is_program)
}

/// Creates or replaces a symbolic link. Atomic, because other tests may be starting the program.
fn link(target: &Path, path: &Path) -> Result<()> {
    if path.read_link().is_ok_and(|current| current == target) {
        return Ok(());
    }
    let is_file = path.symlink_metadata().is_ok_and(|found| !found.is_symlink());
    ensure!(
        !is_file,
        "{} exists and is no link: remove it, or set --dir to another directory",
        path.display()
    );
    let temporary = path.with_extension(format!("{:x}", rand::random::<u64>()));
    let linked =
        std::os::unix::fs::symlink(target, &temporary).and_then(|()| std::fs::rename(&temporary, path));
    linked.with_context(|| format!("create the link {}", path.display()))
}
