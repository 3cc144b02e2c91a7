//! Member records: files outside the data directories that record which member each data directory belongs to.
//!
//! A server without `--join` creates a cluster when its data directory is empty. If the directory is empty because
//! its disk is not mounted or its data is lost, this would create a second cluster at the address of the first. The
//! record distinguishes these cases from a new server.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};

use host::member_file::{has_keys, has_store};

/// Default directory: on the root file system, like the configuration. Data directories are often on separate disks.
pub(super) const DEFAULT_DIR: &str = "/etc/trireme/members";

/// Content of `MEMBER.json`. Each member has its own file, so that several servers on one machine do not share one.
#[derive(Debug, Serialize, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
#[serde(rename_all = "camelCase")]
struct Record {
    member: store::MemberId,
    data_dir: PathBuf,
}

/// Refuses to create a cluster in an empty data directory that belonged to a member before.
pub(super) fn refuse_second_cluster(records: &Path, data_dir: &Path) -> Result<()> {
    if has_store(data_dir) || has_keys(data_dir) {
        return Ok(());
    }
    let data_dir = std::path::absolute(data_dir)?;
    let all = read_all(records)?;
    let Some((file, record)) = all.into_iter().find(|(_, record)| record.data_dir == data_dir) else {
        return Ok(());
    };
    bail!(
        "{0} is empty, but it contained the data of member {1} of a cluster. If the disk is not mounted, mount it. If the \
         data is lost, start this server with --join and a token to join that cluster again, or restore a snapshot with \
         `trireme admin snapshot restore`. To create a new cluster instead, remove {2}",
        data_dir.display(),
        record.member,
        file.display()
    )
}

/// Records the member ID of a data directory. If that fails, the server continues without this protection.
pub(super) fn update(records: &Path, data_dir: &Path, member: store::MemberId) {
    if let Err(error) = try_update(records, data_dir, member) {
        tracing::warn!(
            "writing the member record failed: {error:#}. If the data directory is lost later, this server may create a \
             second cluster: set --member-record-dir to a writable directory outside the data directory"
        );
    }
}

/// Removes the records of a data directory, and their directory if it is empty then.
pub(super) fn remove(records: &Path, data_dir: &Path) -> Result<()> {
    let data_dir = std::path::absolute(data_dir)?;
    for (file, _) in read_all(records)?.into_iter().filter(|(_, record)| record.data_dir == data_dir) {
        std::fs::remove_file(&file).with_context(|| format!("remove {}", file.display()))?;
    }
    // Fails if other servers have records.
    let _ = std::fs::remove_dir(records);
    Ok(())
}

fn try_update(records: &Path, data_dir: &Path, member: store::MemberId) -> Result<()> {
    let record = Record { member, data_dir: std::path::absolute(data_dir)? };
    let all = read_all(records)?;
    if !all.iter().any(|(_, existing)| *existing == record) {
        std::fs::create_dir_all(records).with_context(|| format!("create {}", records.display()))?;
        host::private_files::write(&records.join(format!("{member}.json")), &serde_json::to_vec(&record)?)?;
    }
    // Former members with the same data directory.
    for (file, existing) in all {
        if existing.data_dir == record.data_dir && existing.member != member {
            std::fs::remove_file(&file).with_context(|| format!("remove {}", file.display()))?;
        }
    }
    Ok(())
}

fn read_all(records: &Path) -> Result<Vec<(PathBuf, Record)>> {
    use std::io::ErrorKind::{NotFound, PermissionDenied};
    // Servers of other users cannot read root's records, and do not need them.
    let is_inaccessible = |error: &std::io::Error| matches!(error.kind(), NotFound | PermissionDenied);
    let files = match std::fs::read_dir(records) {
        Ok(files) => files,
        Err(error) if is_inaccessible(&error) => return Ok(Vec::new()),
        Err(error) => return Err(error).with_context(|| format!("read {}", records.display())),
    };
    let mut all = Vec::new();
    for file in files {
        let path = file.with_context(|| format!("read {}", records.display()))?.path();
        if path.extension().is_none_or(|extension| extension != "json") {
            continue;
        }
        let text = match std::fs::read(&path) {
            Err(error) if is_inaccessible(&error) => continue,
            text => text.with_context(|| format!("read {}", path.display()))?,
        };
        let record = serde_json::from_slice(&text)
            .with_context(|| format!("the member record {0} is damaged: remove {0}", path.display()))?;
        all.push((path, record));
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn make_member(data_dir: &Path) {
        std::fs::create_dir_all(data_dir.join("store")).unwrap();
        std::fs::write(data_dir.join("store/member"), "").unwrap();
    }

    #[test]
    fn no_second_cluster_is_created_in_an_emptied_data_directory() {
        let dir = tempfile::tempdir().unwrap();
        let records = dir.path().join("etc/members");
        let data_dir = dir.path().join("server");
        refuse_second_cluster(&records, &data_dir).expect("a new server creates a cluster");
        make_member(&data_dir);
        update(&records, &data_dir, 7);
        refuse_second_cluster(&records, &data_dir).expect("the data exists");
        // The disk is not mounted.
        std::fs::remove_dir_all(&data_dir).unwrap();
        let refused = refuse_second_cluster(&records, &data_dir).unwrap_err().to_string();
        let file = records.join("7.json");
        for part in ["member 7", "mount", "--join", "restore", &file.display().to_string()] {
            assert!(refused.contains(part), "{part}: {refused}");
        }
        refuse_second_cluster(&records, &dir.path().join("other")).expect("another server creates a cluster");
        // The administrator wants a new cluster.
        std::fs::remove_file(file).unwrap();
        refuse_second_cluster(&records, &data_dir).unwrap();
    }

    #[test]
    fn each_data_directory_has_one_record() {
        let dir = tempfile::tempdir().unwrap();
        let (records, [one, two]) = (dir.path().join("members"), ["one", "two"].map(|n| dir.path().join(n)));
        let members = || {
            let mut all = read_all(&records).unwrap();
            all.sort();
            all.into_iter().map(|(_, record)| (record.member, record.data_dir)).collect::<Vec<_>>()
        };
        update(&records, &one, 1);
        update(&records, &two, 2);
        // The server lost its data and joined again as a new member.
        update(&records, &one, 3);
        assert_eq!(members(), [(2, two.clone()), (3, one.clone())]);
        // The data was moved.
        let moved = dir.path().join("moved");
        update(&records, &moved, 2);
        assert_eq!(members(), [(2, moved), (3, one)]);
    }

    #[test]
    fn a_record_that_cannot_be_written_is_no_error() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        std::fs::write(&file, "").unwrap();
        update(&file.join("members"), dir.path(), 1);
        assert!(try_update(&file.join("members"), dir.path(), 1).is_err());
    }
}
