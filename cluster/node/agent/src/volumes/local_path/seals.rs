//! Records of the transfers that have a local volume as their source: their readers, and their seals. All functions block, and
//! callers that change a record hold `Layout::local`.
//!
//! Invariant: once a sealed directory has been reported as unused, no pod starts on it until that transfer is cancelled, also
//! after a power cut. An unreadable record counts as a seal.
//!
//! A lost node gets no seal. So a directory that a restore may have replaced needs the answer of a server before a pod starts on it.

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::{fs, io};

use base::atomic_file::{self, Durability, FileMode};
use rules::volume_transfer::{SourceRequest, parse_directory};
use serde::{Deserialize, Serialize};

use crate::volumes::layout::Layout;

/// Number of a volume's ended transfers whose late requests are refused.
const MAX_ENDED: usize = 32;

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Seal {
    #[default]
    Open,
    /// Only pods that already have the volume may use it.
    Draining,
    /// The last pod has left. A power cut can bring its files back, but not its permission.
    Closed,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Source {
    reader: Option<String>,
    seal: Seal,
}

#[derive(Default, Serialize, Deserialize)]
struct Record {
    /// By the ID of the transfer.
    open: BTreeMap<String, Source>,
    ended: VecDeque<String>,
    #[serde(default)]
    has_backup: bool,
    /// A pod has had this directory, so the transfer that created it has committed.
    #[serde(default)]
    was_used: bool,
}

/// Records a request. Fails with `ResourceBusy` if its transfer has ended.
pub fn open(layout: &Layout, volume: &str, request: &SourceRequest, in_use: bool) -> io::Result<()> {
    let mut record = read(layout, volume)?;
    if record.ended.contains(&request.transfer) {
        let message = format!("transfer {} has ended", request.transfer);
        return Err(io::Error::new(io::ErrorKind::ResourceBusy, message));
    }
    let source = record.open.entry(request.transfer.clone()).or_default();
    let before = source.clone();
    source.reader = source.reader.take().or_else(|| request.reader.clone());
    if request.seal {
        source.seal = source.seal.max(if in_use { Seal::Draining } else { Seal::Closed });
    }
    // An earlier write may have failed before its sync.
    if *source == before && before.seal != Seal::Closed { Ok(()) } else { write(layout, volume, &record) }
}

/// Ends a transfer, and lifts its seal.
pub fn end(layout: &Layout, volume: &str, transfer: &str) -> io::Result<()> {
    let mut record = read(layout, volume)?;
    record.open.remove(transfer);
    record.ended.retain(|id| id != transfer);
    record.ended.push_front(transfer.to_owned());
    record.ended.truncate(MAX_ENDED);
    match write(layout, volume, &record) {
        // A full disk must not keep the pods off their volume.
        Err(error) if error.kind() == io::ErrorKind::StorageFull && record.open.is_empty() => {
            forget(layout, volume)
        }
        written => written,
    }
}

/// Removes the record of a volume, after the removal of its directory is on the disk.
pub fn forget(layout: &Layout, volume: &str) -> io::Result<()> {
    let path = file(layout, volume);
    if !path.try_exists()? {
        return Ok(());
    }
    fs::File::open(layout.local_volumes())?.sync_all()?;
    fs::remove_file(path)?;
    fs::File::open(dir(layout))?.sync_all()
}

/// Returns the seal of the latest transfer. [`check_start`] reports an unreadable record.
pub fn sealed_by(layout: &Layout, volume: &str) -> Option<SourceRequest> {
    let (transfer, source) =
        read(layout, volume).ok()?.open.into_iter().rfind(|(_, own)| own.seal > Seal::Open)?;
    Some(SourceRequest { transfer, reader: source.reader, seal: true })
}

/// Fails with `PermissionDenied` unless `node` is the target of this transfer.
pub fn check_reader(layout: &Layout, volume: &str, transfer: &str, node: &str) -> io::Result<()> {
    if read(layout, volume)?.open.get(transfer).is_some_and(|source| source.reader.as_deref() == Some(node)) {
        return Ok(());
    }
    let message = format!("node {node} is not the target of a transfer {transfer} of volume {volume}");
    Err(io::Error::new(io::ErrorKind::PermissionDenied, message))
}

/// Fails if a seal keeps a pod off `path`. `is_user`: the pod already has it as a volume.
pub fn check_start(layout: &Layout, path: &Path, is_user: bool) -> io::Result<()> {
    let Some(volume) = volume_at(layout, path) else { return Ok(()) };
    let allowed = if is_user { Seal::Draining } else { Seal::Open };
    match read(layout, volume)?.open.into_iter().find(|(_, source)| source.seal > allowed) {
        None => Ok(()),
        Some((id, _)) => {
            Err(io::Error::other(format!("the volume is being moved or restored (transfer {id})")))
        }
    }
}

/// Records that a pod is about to use `path`, if a transfer has created its directory.
pub fn record_use(layout: &Layout, path: &Path) -> io::Result<()> {
    let volume = volume_at(layout, path).filter(|volume| parse_directory(volume).is_some());
    let Some(volume) = volume.filter(|volume| !was_used(layout, volume)) else { return Ok(()) };
    match write(layout, volume, &Record { was_used: true, ..read(layout, volume)? }) {
        // A full disk must not keep the pods off their volume.
        Err(error) if error.kind() == io::ErrorKind::StorageFull => {
            tracing::warn!(volume, %error, "first use of a transferred volume not recorded");
            Ok(())
        }
        written => written,
    }
}

/// Returns whether [`record_use`] has recorded a pod.
pub fn was_used(layout: &Layout, volume: &str) -> bool {
    read(layout, volume).is_ok_and(|record| record.was_used)
}

/// Records that a backup of the volume is about to be uploaded.
pub fn record_backup(layout: &Layout, volume: &str) -> io::Result<()> {
    write(layout, volume, &Record { has_backup: true, ..read(layout, volume)? })
}

/// Fails if the volume at `path` may have a backup: from this directory, or from the one before a transfer.
pub fn check_offline_start(layout: &Layout, path: &Path) -> io::Result<()> {
    let Some(volume) = volume_at(layout, path) else { return Ok(()) };
    if parse_directory(volume).is_some() || read(layout, volume)?.has_backup {
        return Err(io::Error::other(
            "waiting for a server: the volume may have been restored on another node",
        ));
    }
    Ok(())
}

fn volume_at<'p>(layout: &Layout, path: &'p Path) -> Option<&'p str> {
    path.strip_prefix(layout.local_volumes()).ok()?.iter().next()?.to_str()
}

fn dir(layout: &Layout) -> PathBuf {
    layout.local_volumes().join(".sources")
}

fn file(layout: &Layout, volume: &str) -> PathBuf {
    dir(layout).join(volume)
}

fn read(layout: &Layout, volume: &str) -> io::Result<Record> {
    let path = file(layout, volume);
    match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Record::default()),
        bytes => serde_json::from_slice(&bytes?)
            .map_err(|error| io::Error::other(format!("{}: {error}", path.display()))),
    }
}

fn write(layout: &Layout, volume: &str, record: &Record) -> io::Result<()> {
    let path = file(layout, volume);
    atomic_file::create_parents(&path)?;
    atomic_file::write(&path, serde_json::to_vec(record)?, FileMode::Ordinary, Durability::Durable)
}
