//! `DATA_DIR/member.json`: the member ID of a server.

use std::path::Path;

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};

use crate::support::data_dir::MEMBER_FILE;

/// Directory of the store in a server's data directory.
pub(super) const STORE_DIR: &str = "store";

/// Identity of a server as a member of the store.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Member {
    pub id: store::MemberId,
    /// Set once this member has created or joined its cluster.
    pub joined: bool,
}

/// Returns whether a data directory belongs to a member of a cluster and has its store.
pub fn has_state(data_dir: &Path) -> bool {
    read(data_dir).ok().flatten().is_some_and(|member| member.joined) && has_store(data_dir)
}

/// Returns whether a data directory has the cluster's keys.
pub fn has_keys(data_dir: &Path) -> bool {
    data_dir.join("pki").join("ca.crt").exists()
}

pub(super) fn has_store(data_dir: &Path) -> bool {
    data_dir.join(STORE_DIR).join("member").exists()
}

/// Records the member ID of a server whose store was created from files. Without keys, the server creates new ones at
/// its start.
pub fn record_member(data_dir: &Path, id: store::MemberId, has_keys: bool) -> Result<()> {
    write(data_dir, &Member { id, joined: has_keys })
}

/// Returns a random ID, different from those of all current and former members.
pub fn new_member_id() -> store::MemberId {
    // 53 bits: JSON numbers represent them exactly.
    rand::random_range(1..1 << 53)
}

/// Returns the recorded member ID, or a new one. A new ID is recorded after the server has joined.
pub(super) fn load(data_dir: &Path) -> Result<Member> {
    let recorded = read(data_dir)?;
    if store::files::offline::interrupted_recovery(&data_dir.join(STORE_DIR)).is_some() {
        bail!("the recovery of {} was interrupted: repeat `trireme admin recover`", data_dir.display());
    }
    if recorded.as_ref().is_some_and(|member| member.joined) && !has_store(data_dir) {
        // Without its store the member has lost its Raft state (votes, acknowledged entries) and must not rejoin with
        // the same ID. Only the administrator can decide whether the store is lost or its disk is not mounted yet.
        bail!(
            "{0} is missing, but this server is a member of a cluster. If the disk is not mounted, mount it. If the data is \
             lost and other servers run, first set --join to one of them, then remove {1}: this server joins again and \
             replaces this member. If no other server is left, restore a snapshot with `trireme admin snapshot restore`. \
             Removing {1} without --join creates a new, empty cluster",
            data_dir.join(STORE_DIR).display(),
            data_dir.join(MEMBER_FILE).display()
        );
    }
    Ok(recorded.unwrap_or_else(|| Member { id: new_member_id(), joined: false }))
}

fn read(data_dir: &Path) -> Result<Option<Member>> {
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

pub(super) fn write(data_dir: &Path, member: &Member) -> Result<()> {
    crate::support::private_files::write(&data_dir.join(MEMBER_FILE), &serde_json::to_vec(member)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_without_its_store_does_not_start() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = dir.path();
        let store = dir.path().join(STORE_DIR);
        assert!(!load(data_dir).unwrap().joined);
        assert!(!data_dir.join(MEMBER_FILE).exists(), "the ID is recorded only after joining");
        record_member(data_dir, 7, true).unwrap();
        std::fs::create_dir(&store).unwrap();
        std::fs::write(store.join("member"), "").unwrap();
        assert!(has_state(data_dir));
        assert_eq!(load(data_dir).unwrap().id, 7);
        // The disk is not mounted yet.
        let away = data_dir.join("away");
        std::fs::rename(&store, &away).unwrap();
        assert!(!has_state(data_dir));
        let refused = load(data_dir).unwrap_err().to_string();
        for remedy in ["mounted", MEMBER_FILE, "--join", "restore"] {
            assert!(refused.contains(remedy), "{remedy}: {refused}");
        }
        std::fs::rename(&away, &store).unwrap();
        assert_eq!(load(data_dir).unwrap().id, 7, "the same member");
        // The administrator confirmed that the store is lost.
        std::fs::remove_dir_all(&store).unwrap();
        std::fs::remove_file(data_dir.join(MEMBER_FILE)).unwrap();
        let next = load(data_dir).unwrap();
        assert!(next.id != 7 && !next.joined, "a new member");
    }
}
