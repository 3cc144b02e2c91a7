//! Makes copies of the store directories of a cluster a new starting point for the same members.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{Replica, StoppedReplica, inspect, plan, restored_revision, wal_config};
use crate::disk::{Disk, Layout};
use crate::error::OpenError;
use crate::files::member_file::MemberFile;
use crate::files::snapshot::SnapshotFiles;
use crate::files::wal;
use crate::object::{Object, Revision};
use crate::raft::{LogId, Vote};
use crate::state::State;
use crate::state::view::View;

/// Gives all `dirs` the objects of the newest one, without history, at a [`restored_revision`] above `floor`, which it returns.
/// `edit` returns objects with new values. These must keep their indexed fields and the place of the revision. Blocking.
///
/// The members keep their IDs, so no member with another copy may ever reach them. The change is not atomic: after an error or
/// a crash, the caller discards the directories.
///
/// # Errors
/// The readable directories may lack an acknowledged write, or a directory cannot be written.
pub fn rewind(
    dirs: &[PathBuf],
    floor: Revision,
    now_ms: u64,
    edit: impl FnOnce(&View) -> Vec<Object>,
) -> Result<Revision, OpenError> {
    let StoppedReplica { replica, disk, mut state, mut values, log, _lock } = newest(dirs)?;
    let replayed = log.replay(state.root.applied, |entry| {
        state.apply_entry(&entry, 0, |_, _| {}).map(|()| values.changes_loaded(&state.root))
    });
    replayed.map_err(OpenError::io("read the log of", &replica.path))?;
    let Some(applied) = state.root.applied else {
        return Err(OpenError::Unusable { path: replica.path, problem: "its log is empty".to_owned() });
    };
    let revision = restored_revision(state.root.revision.max(floor), state.root.clock_ms, now_ms);
    state.reset_history(revision);
    state.sessions.clear();
    for object in edit(&state.root.view()) {
        state.load_object(Arc::new(object.with_revision(revision)));
    }
    dirs.iter().try_for_each(|dir| replace(&disk, dir, &state, applied))?;
    Ok(revision)
}

fn newest(dirs: &[PathBuf]) -> Result<StoppedReplica, OpenError> {
    let mut found = Vec::new();
    let mut failure = OpenError::Unusable {
        path: dirs.first().cloned().unwrap_or_default(),
        problem: "the data of a majority of the members is missing".to_owned(),
    };
    for dir in dirs {
        match inspect(dir) {
            Ok(stopped) => found.push(stopped),
            Err(error) => failure = error,
        }
    }
    let replicas: Vec<Replica> = found.iter().map(|stopped| stopped.replica.clone()).collect();
    let recovery = plan(&replicas).filter(|recovery| !recovery.may_lose).ok_or(failure)?;
    Ok(found.swap_remove(recovery.newest))
}

/// Replaces everything but the member's identity. Its record of the peers describes logs that do not exist afterwards.
fn replace(disk: &Arc<dyn Disk>, dir: &Path, state: &State, applied: LogId) -> Result<(), OpenError> {
    let layout = Layout { root: dir.to_owned() };
    let Some(member) = MemberFile::read(disk.as_ref(), &layout)? else {
        return Err(OpenError::Unusable { path: layout.member(), problem: "the file is empty".to_owned() });
    };
    disk.remove_dir(dir).map_err(OpenError::io("remove", dir))?;
    disk.create_dir(dir).map_err(OpenError::io("create", dir))?;
    let id = member.write(disk.as_ref(), &layout)?.id;
    let config = wal_config(disk.clone(), &layout, id)?;
    let (files, _) = SnapshotFiles::open(disk.clone(), layout.snapshots(), config.disk_space.clone(), None)?;
    files.save(state).map_err(OpenError::io("write a snapshot to", &layout.snapshots()))?;
    wal::create(config, Vote::new(applied.leader_id.term + 1, id), applied)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::offline::{ImportedObject, import};
    use crate::object::Put;

    #[test]
    fn revisions_never_repeat_and_only_edited_objects_change() {
        let dir = tempfile::tempdir().unwrap();
        let dirs = [dir.path().join("store")];
        let objects = ["/a", "/b"].map(|key| {
            let put = Put { key: key.into(), value: " old".into(), splice_at: Some(0), ..Put::default() };
            ImportedObject { put, revision: 7, create_revision: 7 }
        });
        import(objects.into_iter(), 7, 0, &dirs[0], 5, 1).unwrap();
        let edit = |view: &View| {
            vec![Object { value: b"7 new".as_slice().into(), ..Object::clone(&view.get("/a").unwrap()) }]
        };
        // The clock is behind an earlier start.
        let revision = rewind(&dirs, 1 << 40, 2, edit).unwrap();
        assert!(revision > 1 << 40);
        let stopped = inspect(&dirs[0]).unwrap();
        assert_eq!((stopped.replica.id, stopped.state.root.oldest_revision), (5, revision));
        let value = |key: &str| stopped.state.root.view().get(key).unwrap().value.bytes();
        assert_eq!(value("/a"), format!("{revision} new"));
        assert_eq!(value("/b"), "7 old");
    }
}
