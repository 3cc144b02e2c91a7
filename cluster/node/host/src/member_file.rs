//! `DATA_DIR/member.json`: the member ID and the name of a server.

use std::path::Path;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use crate::data_dir::MEMBER_FILE;

/// Directory of the store in a server's data directory.
pub const STORE_DIR: &str = "store";

/// Identity of a server as a member of the store.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Member {
    pub id: u64,
    /// Set once this member has created or joined its cluster.
    pub joined: bool,
    /// Name of the server at its last start, which it keeps when the host name changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

/// Returns whether a data directory belongs to a member of a cluster and has its store.
pub fn has_state(data_dir: &Path) -> bool {
    read(data_dir).ok().flatten().is_some_and(|member| member.joined) && has_store(data_dir)
}

/// Returns whether a data directory has the cluster's keys.
pub fn has_keys(data_dir: &Path) -> bool {
    data_dir.join("pki").join("ca.crt").exists()
}

pub fn has_store(data_dir: &Path) -> bool {
    data_dir.join(STORE_DIR).join("member").exists()
}

/// Records the member ID of a server whose store was created from files. Without keys, the server creates new ones at
/// its start.
pub fn record_member(data_dir: &Path, id: u64, has_keys: bool) -> Result<()> {
    write(data_dir, &Member { id, joined: has_keys, name: None })
}

/// Returns a random ID, different from those of all current and former members.
pub fn new_member_id() -> u64 {
    // 53 bits: JSON numbers represent them exactly.
    rand::random_range(1..1 << 53)
}

pub fn read(data_dir: &Path) -> Result<Option<Member>> {
    let path = data_dir.join(MEMBER_FILE);
    match std::fs::read(&path) {
        Ok(bytes) => serde_json::from_slice(&bytes).map(Some).with_context(|| {
            let remedy = if has_store(data_dir) {
                "remove only this file and restart, because the store has the member ID, too".to_owned()
            } else {
                format!("if other servers run, remove {} and join again", data_dir.display())
            };
            format!("{} is damaged: {remedy}", path.display())
        }),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("read {}", path.display())),
    }
}

pub fn write(data_dir: &Path, member: &Member) -> Result<()> {
    crate::private_files::write(&data_dir.join(MEMBER_FILE), &serde_json::to_vec(member)?)
}
