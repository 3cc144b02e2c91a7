//! The log files of a node: `BASE/NAMESPACE_POD_UID/CONTAINER/ATTEMPT.log[.N]`, and those that are retained. Blocking.

use std::collections::{HashMap, HashSet};
use std::fs::{self, File};
use std::io;
use std::ops::ControlFlow;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use jiff::Timestamp;
use memchr::{memchr_iter, memrchr};

use super::query::Query;
use super::records::{can_split, time_of};
use super::results::{Labels, Newest, Source, time_text};
use super::retention::{self, entries};
use super::scan::Scanner;

/// Sizes of the first read of a file, and of later ones, in bytes. Most searches need only the end of a file.
const BLOCK_BYTES: [u64; 2] = [64 << 10, 1 << 20];
/// Size at which a block is taken although its first lines may belong to the previous one.
const MAX_BLOCK_BYTES: u64 = 16 << 20;
/// Time by which the modification time of a file may be earlier than its last line: the kernel uses a coarse clock.
const CLOCK_MARGIN: Duration = Duration::from_secs(1);
/// Time after which a search returns what it has found.
const TIME_LIMIT: Duration = Duration::from_secs(20);

/// Labels of the node's pods by their uid.
pub type LabelsByUid = HashMap<String, Labels>;

/// The logs of one node.
#[derive(Clone)]
pub struct NodeLogs {
    pub node: String,
    pub base: PathBuf,
    /// Directories of other pods are ignored: they belong to other agents of the machine.
    pub pods: LabelsByUid,
}

impl NodeLogs {
    /// Returns the newest matching lines. Files that cannot be read cause a warning.
    pub fn search(&self, query: &Query) -> Newest {
        let began = Instant::now();
        let scanner = Scanner::new(query, began + TIME_LIMIT);
        let mut results = Newest::new(query.limit);
        let outcome = self.for_each_file(query, |source, file, modified| {
            if scanner.is_too_old(modified, &results) {
                return Ok(());
            }
            read_backwards(file, |block| {
                scanner.scan(block, source, &mut results);
                let is_done = time_of(block).is_some_and(|oldest| scanner.is_too_old(oldest, &results));
                if is_done || began.elapsed() > TIME_LIMIT {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                }
            })?;
            if began.elapsed() > TIME_LIMIT {
                Err(io::Error::other("time limit reached: narrow the search"))
            } else {
                Ok(())
            }
        });
        results
            .warnings
            .extend(outcome.err().map(|error| format!("logs of node {} are incomplete: {error}", self.node)));
        results
    }

    /// Calls `visit` with each file of the selected containers, and a time that none of its lines exceeds. Retained files come
    /// last, so that a file that is moved there meanwhile is not missed.
    pub(super) fn for_each_file(
        &self,
        query: &Query,
        mut visit: impl FnMut(&Source, &File, &str) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut seen = HashSet::new();
        let since = query.since.map(time_text).unwrap_or_default();
        for (dir, is_retained) in [(self.base.clone(), false), (retention::dir(&self.base), true)] {
            for pod_dir in entries(&dir)?.iter().map(fs::DirEntry::path) {
                let Some(mut source) = self.source(&pod_dir, is_retained) else { continue };
                for container in
                    entries(&pod_dir)?.iter().filter(|entry| entry.file_type().is_ok_and(|t| t.is_dir()))
                {
                    source.container = container.file_name().to_string_lossy().into_owned();
                    if !query.selects(&source) {
                        continue;
                    }
                    let mut files = open_all(&container.path(), &since)?;
                    files.retain(|(_, inode, _)| seen.insert(*inode));
                    for (modified, _, file) in files {
                        visit(&source, &file, &modified)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns the pod of a directory, without a container.
    fn source(&self, pod_dir: &Path, is_retained: bool) -> Option<Source> {
        let mut parts = pod_dir.file_name()?.to_str()?.splitn(3, '_').map(str::to_owned);
        let namespace = parts.next()?;
        let pod = parts.next()?;
        let uid = parts.next()?;
        let labels =
            self.pods.get(&uid).cloned().or_else(|| is_retained.then(|| retention::labels(pod_dir)))?;
        Some(Source { node: self.node.clone(), namespace, pod, container: String::new(), labels })
    }
}

/// Device and inode.
type FileId = (u64, u64);

/// Opens the files of a container that may have lines after `since`, the newest first. Returns each with a bound of its times
/// and its identity. Links are not followed.
fn open_all(dir: &Path, since: &str) -> io::Result<Vec<(String, FileId, File)>> {
    let list = || -> io::Result<Vec<_>> {
        let files =
            entries(dir)?.into_iter().filter_map(|entry| Some((entry.metadata().ok()?, entry.path())));
        Ok(files.filter(|(metadata, _)| metadata.is_file()).collect())
    };
    let mut opened = Vec::new();
    // A rotation during the first pass renames files: the second one finds those.
    for _pass in 0..2 {
        for (listed, path) in list()? {
            let modified =
                time_text(Timestamp::try_from(listed.modified()? + CLOCK_MARGIN).map_err(io::Error::other)?);
            let inode = (listed.dev(), listed.ino());
            if modified.as_str() <= since || opened.iter().any(|(_, known, _)| *known == inode) {
                continue;
            }
            match File::open(path) {
                Ok(file) if file.metadata()?.ino() == listed.ino() => opened.push((modified, inode, file)),
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
    }
    opened.sort_by(|a, b| b.0.cmp(&a.0));
    Ok(opened)
}

/// Calls `visit` with blocks of complete lines, the last one first. Lines of the same time are in the same block.
pub(super) fn read_backwards(file: &File, mut visit: impl FnMut(&[u8]) -> ControlFlow<()>) -> io::Result<()> {
    let mut end = file.metadata()?.len();
    let mut size = BLOCK_BYTES[0];
    let mut buffer = Vec::new();
    while end > 0 {
        let start = end.saturating_sub(size);
        buffer.resize((end - start) as usize, 0);
        file.read_exact_at(&mut buffer, start)?;
        let first = if start == 0 || size >= MAX_BLOCK_BYTES { Some(0) } else { first_new_time(&buffer) };
        let Some(first) = first else {
            size *= 2;
            continue;
        };
        // The last line may still be being written.
        let last = memrchr(b'\n', &buffer).map_or(0, |newline| newline + 1);
        if visit(&buffer[first..last.max(first)]).is_break() {
            break;
        }
        (end, size) = (start + first as u64, BLOCK_BYTES[1]);
    }
    Ok(())
}

/// Returns the start of the first record that can begin a block, and whose time differs from that of the record before it.
fn first_new_time(bytes: &[u8]) -> Option<usize> {
    let mut starts =
        memchr_iter(b'\n', bytes).map(|newline| newline + 1).filter(|start| *start < bytes.len());
    let mut previous = &bytes[starts.next()?..];
    starts.find(|start| {
        let before = std::mem::replace(&mut previous, &bytes[*start..]);
        time_of(before).is_none_or(|time| time_of(previous) != Some(time)) && can_split(before, previous)
    })
}
