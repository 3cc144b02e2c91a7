//! The user who has run this program through sudo.
//!
//! Invariant: root never opens a path that this user chooses. [`with_rights`] gives up root's rights first.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, anyhow};
use rustix::process::{Gid, Uid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};
use serde::{Deserialize, Serialize};

use crate::data_dir;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SudoUser {
    pub uid: u32,
    pub gid: u32,
}

/// Returns the caller of sudo; `None` if the program runs as its caller.
pub fn sudo_user() -> Option<SudoUser> {
    let id = |name: &str| std::env::var(name).ok()?.parse::<u32>().ok().filter(|id| *id != u32::MAX);
    let user = SudoUser { uid: id("SUDO_UID")?, gid: id("SUDO_GID")? };
    (user.uid != 0 && data_dir::is_root()).then_some(user)
}

/// Returns the caller's home directory. sudo sets `HOME` to that of root.
pub fn home() -> Result<PathBuf> {
    let Some(SudoUser { uid, .. }) = sudo_user() else {
        let home = std::env::var_os("HOME").filter(|home| !home.is_empty());
        return home.map(PathBuf::from).context("HOME is not set");
    };
    // A statically linked program cannot load the modules for LDAP and other user databases.
    let output = Command::new("getent").arg("passwd").arg(uid.to_string()).output().context("run getent")?;
    let entry = String::from_utf8_lossy(&output.stdout);
    let home = entry.split(':').nth(5).map(PathBuf::from).filter(|home| home.is_absolute());
    home.with_context(|| format!("the user {uid} has no home directory"))
}

/// Runs `work` with the ID and primary group of `user`, on a thread of its own. Without a user, it runs directly.
pub fn with_rights<T: Send>(user: Option<SudoUser>, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    let Some(user) = user else { return work() };
    let as_user = move || {
        let (uid, gid) = (Uid::from_raw(user.uid), Gid::from_raw(user.gid));
        set_thread_groups(&[gid])
            .and_then(|()| set_thread_res_gid(gid, gid, gid))
            .and_then(|()| set_thread_res_uid(uid, uid, uid))
            .with_context(|| format!("switch to the user {}", user.uid))?;
        work()
    };
    std::thread::scope(|scope| scope.spawn(as_user).join())
        .unwrap_or_else(|_| Err(anyhow!("the thread with the caller's rights panicked")))
}
