//! The identity with which a server starts, and the data directories with which it must not.

use std::path::Path;

use anyhow::{Result, bail};
use host::data_dir::MEMBER_FILE;
use host::member_file::{Member, STORE_DIR, has_store, new_member_id, read, write};

/// Returns the recorded member ID, or a new one. A new ID is recorded after the server has joined.
pub fn load(data_dir: &Path) -> Result<Member> {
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
    Ok(recorded.unwrap_or_else(|| Member { id: new_member_id(), joined: false, name: None }))
}

/// Returns the name of the server's last start. [`load`] reports an unreadable record.
pub fn recorded_name(data_dir: &Path) -> Option<String> {
    read(data_dir).ok()??.name
}

/// Records the server's name. A failure, as on a full disk, must not keep the server from starting.
pub fn record_name(data_dir: &Path, member: &mut Member, name: &str) {
    let previous = member.name.replace(name.to_owned());
    if previous.as_deref() != Some(name)
        && let Err(error) = write(data_dir, member)
    {
        tracing::warn!("the name of this server is not recorded: {error:#}");
    }
}

#[cfg(test)]
mod tests {
    use host::member_file::{has_state, record_member};

    use super::*;

    #[test]
    fn a_server_keeps_its_name_until_it_becomes_another_member() {
        let dir = tempfile::tempdir().unwrap();
        let mut member = load(dir.path()).unwrap();
        for name in ["first", "renamed"] {
            record_name(dir.path(), &mut member, name);
            assert_eq!(recorded_name(dir.path()).as_deref(), Some(name));
        }
        // As `admin recover` does, perhaps on another machine.
        record_member(dir.path(), 7, true).unwrap();
        assert_eq!(recorded_name(dir.path()), None);
    }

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
