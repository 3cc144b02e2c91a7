//! Refuses indexes that redefine stored data.
//!
//! Of two entries with one ID, a restore reads either and pruning keeps either, even if their types differ. So a node could
//! destroy earlier backups by only adding files.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use rustic_core::repofile::IndexFile;
use rustic_core::{
    BytesList, Credentials, ErrorKind, FileType, Id, ReadBackend, Repository, RepositoryBackends,
    RepositoryOptions, RusticError, RusticResult, WriteBackend,
};
use volume_data::repository::Files;

use super::repository::file_path;

/// Compares the indexes whose paths are in `baseline` with the others.
pub(super) fn run(files: Arc<dyn Files>, password: &str, baseline: &BTreeSet<String>) -> RusticResult<()> {
    let backends = RepositoryBackends::new(Arc::new(ReadOnly(files)), None);
    let repository = Repository::new(&RepositoryOptions::default().no_cache(true), &backends)?;
    let repository = repository.open(&Credentials::password(password))?;
    let (mut packs, mut blobs) = (HashMap::new(), HashMap::new());
    for file in repository.stream_files::<IndexFile>()? {
        let (id, index) = file?;
        let is_new = !baseline.contains(&file_path("index", id.to_hex().as_str()));
        let mut conflicts = is_new && !index.packs_to_delete.is_empty();
        for pack in index.packs {
            conflicts |= packs.insert(pack.id, is_new).is_some_and(|other| other != is_new);
            for blob in pack.blobs {
                conflicts |= blobs
                    .insert(blob.id, (is_new, blob.tpe))
                    .is_some_and(|other| other != (is_new, blob.tpe));
            }
        }
        if conflicts {
            return Err(failure("the index of the new backup redefines stored data"));
        }
    }
    Ok(())
}

fn failure(reason: impl ToString) -> Box<RusticError> {
    RusticError::new(ErrorKind::Repository, reason.to_string())
}

struct ReadOnly(Arc<dyn Files>);

impl ReadBackend for ReadOnly {
    fn location(&self) -> String {
        "the backup target".to_owned()
    }

    fn list_with_size(&self, kind: FileType) -> RusticResult<Vec<(Id, u32)>> {
        let files = self.0.list(kind.dirname()).map_err(failure)?;
        files
            .into_iter()
            .map(|(id, bytes)| Ok((id.parse::<Id>()?, u32::try_from(bytes).map_err(failure)?)))
            .collect()
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        self.0.read(kind.dirname(), id.to_hex().as_str(), None).map(Bytes::from).map_err(failure)
    }

    fn read_partial(&self, _: FileType, _: &Id, _: bool, _: u32, _: u32) -> RusticResult<Bytes> {
        Err(failure("the check of indexes reads no packs"))
    }

    fn warmup_path(&self, kind: FileType, id: &Id) -> String {
        file_path(kind.dirname(), id.to_hex().as_str())
    }
}

impl WriteBackend for ReadOnly {
    fn write_bytes(&self, _: FileType, _: &Id, _: bool, _: BytesList) -> RusticResult<()> {
        Err(failure("the check of indexes writes nothing"))
    }

    fn remove(&self, _: FileType, _: &Id, _: bool) -> RusticResult<()> {
        Err(failure("the check of indexes deletes nothing"))
    }
}
