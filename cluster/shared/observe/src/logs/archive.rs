//! The archive: each agent writes the new lines of its node as segments, and servers search them.
//!
//! A segment is `HOUR/UNTIL_PART_NODE.zst`, such as `2026-01-02T15/1767366250000_0_node-1.zst`. It has lines of that hour up to
//! `UNTIL`, in milliseconds since 1970. Its text consists of sections: a line of JSON that names a container, then CRI records.
//! Agents merge their small segments (`merge`): `PART` then begins with `m`, or with `f` if the segment is full.

use std::collections::HashSet;
use std::io::{self, Read, Write};
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use base::atomic_file::{Durability, FileMode, StagedFile};
use futures::{StreamExt, stream};
use jiff::Timestamp;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::spawn_blocking;

use super::files::{NodeLogs, read_backwards};
use super::query::Query;
use super::records::time_of;
use super::results::{Newest, Source, time_text};
use super::retention::entries;
use super::scan::Scanner;

pub(super) const HOUR_MS: i64 = 3_600_000;
/// Size of the text at which a segment ends, in bytes.
pub(super) const SEGMENT_BYTES: usize = 4 << 20;
/// Size that is read of a segment, and of its text, in bytes.
pub const MAX_SEGMENT_BYTES: u64 = 32 << 20;
/// Time that a search without `since` looks back.
const DEFAULT_RANGE_MS: i64 = 24 * HOUR_MS;
/// Time after which a search returns what it has found.
const TIME_LIMIT: Duration = Duration::from_secs(20);

/// Number of times that a search lists an hour in which a segment cannot be read.
const MAX_ATTEMPTS: usize = 5;
/// Number of segments that one search reads at a time, and that all searches have in memory.
const CONCURRENT_READS: usize = 32;
static SEGMENTS: Semaphore = Semaphore::const_new(2 * CONCURRENT_READS);

/// Threads for searches. A file system that hangs keeps them, and must not take those of the store.
static THREADS: Semaphore = Semaphore::const_new(4);

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    let permit = THREADS.acquire().await.map_err(io::Error::other)?;
    Ok(spawn_blocking(move || (work(), permit).0).await?)
}

/// Storage of files in directories.
#[async_trait]
pub trait Archive: std::fmt::Debug + Send + Sync {
    /// Writes a file. It appears only when it is complete.
    async fn write(&self, dir: &str, name: &str, bytes: Vec<u8>) -> io::Result<()>;

    /// Returns the names in a directory; none if it does not exist.
    async fn list(&self, dir: &str) -> io::Result<Vec<String>>;

    async fn read(&self, dir: &str, name: &str) -> io::Result<Vec<u8>>;

    async fn delete(&self, dir: &str, name: &str) -> io::Result<()>;
}

/// An archive in a file system that all agents and servers share.
#[derive(Debug)]
pub struct Directory(pub PathBuf);

#[async_trait]
impl Archive for Directory {
    async fn write(&self, dir: &str, name: &str, bytes: Vec<u8>) -> io::Result<()> {
        let dir = self.0.join(dir);
        let name = name.to_owned();
        let write = move || {
            // Without its parent, the shared file system is probably not mounted.
            std::fs::create_dir(&dir).or_else(|error| if dir.is_dir() { Ok(()) } else { Err(error) })?;
            let temporary = dir.join(format!(".{name}.new"));
            let staged = StagedFile::with_temporary_path(&dir.join(name), &temporary, FileMode::Private)?;
            staged.file().write_all(&bytes)?;
            staged.commit(Durability::Durable)
        };
        spawn_blocking(write).await?
    }

    async fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        let root = self.0.clone();
        let dir = self.0.join(dir);
        let found = blocking(move || std::fs::metadata(root).and_then(|_| entries(&dir))).await??;
        Ok(found.into_iter().filter_map(|entry| entry.file_name().into_string().ok()).collect())
    }

    async fn read(&self, dir: &str, name: &str) -> io::Result<Vec<u8>> {
        let path = self.0.join(dir).join(name);
        let mut bytes = Vec::new();
        blocking(move || {
            std::fs::File::open(path)?.take(MAX_SEGMENT_BYTES).read_to_end(&mut bytes).map(|_| bytes)
        })
        .await?
    }

    async fn delete(&self, dir: &str, name: &str) -> io::Result<()> {
        let path = self.0.join(dir).join(name);
        blocking(move || std::fs::remove_file(path)).await?
    }
}

/// Copies the lines after `since` to the archive: up to `now`, or to the end of their hour. Returns that time.
///
/// # Errors
/// A file cannot be read or written. Lines that are copied again later appear only once in a search.
pub async fn copy(
    archive: &dyn Archive,
    logs: NodeLogs,
    since: Timestamp,
    now: Timestamp,
) -> io::Result<Timestamp> {
    let hour = since.as_millisecond().div_euclid(HOUR_MS);
    let until_ms = now.as_millisecond().min((hour + 1) * HOUR_MS);
    let until = Timestamp::from_millisecond(until_ms).map_err(io::Error::other)?;
    let (node, (sender, mut segments)) = (logs.node.clone(), mpsc::channel(1));
    let reader = spawn_blocking(move || read_segments(&logs, (since, until), &sender));
    for part in 0.. {
        let Some(segment) = segments.recv().await else { break };
        archive.write(&hour_name(hour), &format!("{until_ms}_{part}_{node}.zst"), segment).await?;
    }
    reader.await?.map(|()| until)
}

/// Sends the compressed segments for the lines of a time range.
fn read_segments(
    logs: &NodeLogs,
    (since, until): (Timestamp, Timestamp),
    segments: &mpsc::Sender<Vec<u8>>,
) -> io::Result<()> {
    let mut query = Query::parse([]).map_err(io::Error::other)?;
    query.since = Some(since);
    let since = time_text(since);
    let until = time_text(until);
    let mut text = Vec::new();
    let flush = |text: &mut Vec<u8>| {
        let segment = zstd::bulk::compress(&std::mem::take(text), 1)?;
        segments.blocking_send(segment).map_err(|_| io::Error::other("the archive is not being written"))
    };
    logs.for_each_file(&query, |source, file, _| {
        let header = serde_json::to_vec(source)?;
        let mut flushed = Ok(());
        read_backwards(file, |block| {
            let is_new = |line: &&[u8]| {
                time_of(line).is_some_and(|time| time > since.as_str() && time <= until.as_str())
            };
            let mut lines = block.split_inclusive(|byte| *byte == b'\n').filter(is_new).peekable();
            if lines.peek().is_some() {
                [&header[..], b"\n"].into_iter().chain(lines).for_each(|line| text.extend_from_slice(line));
            }
            if text.len() >= SEGMENT_BYTES {
                flushed = flush(&mut text);
            }
            let is_done = flushed.is_err() || time_of(block).is_some_and(|oldest| oldest <= since.as_str());
            if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        flushed
    })?;
    if text.is_empty() { Ok(()) } else { flush(&mut text) }
}

/// Adds the matching lines of the archive to the results. Errors become their warnings.
pub async fn search(archive: &dyn Archive, query: &Query, mut results: Newest) -> Newest {
    let began = Instant::now();
    let query = Arc::new(query.clone());
    let until_ms =
        query.until.map_or(i64::MAX, Timestamp::as_millisecond).min(Timestamp::now().as_millisecond());
    let since_ms = query.since.map_or(until_ms - DEFAULT_RANGE_MS, Timestamp::as_millisecond);
    let search = Search { archive, query, began, since_ms };
    for hour in (since_ms.div_euclid(HOUR_MS)..=until_ms.div_euclid(HOUR_MS)).rev() {
        if search.is_too_old((hour + 1) * HOUR_MS, &results) {
            break;
        }
        let dir = hour_name(hour);
        let mut done = HashSet::new();
        for attempt in 1.. {
            match search.directory(&dir, &mut done, &mut results).await {
                Ok(()) => break,
                // An agent may have merged the segment since it was listed.
                Err(_) if attempt < MAX_ATTEMPTS => {}
                Err(error) => return with_warning(results, &dir, &error),
            }
        }
    }
    results
}

struct Search<'a> {
    archive: &'a dyn Archive,
    query: Arc<Query>,
    began: Instant,
    since_ms: i64,
}

impl Search<'_> {
    fn is_too_old(&self, time_ms: i64, results: &Newest) -> bool {
        time_ms < self.since_ms
            || Timestamp::from_millisecond(time_ms)
                .is_ok_and(|time| time_text(time).as_str() < results.cutoff())
    }

    /// Searches the segments of one hour, except those in `done`, to which it adds them.
    async fn directory(&self, dir: &str, done: &mut HashSet<String>, results: &mut Newest) -> io::Result<()> {
        let mut segments = newest_first(within(self.began, self.archive.list(dir)).await?, &self.query.node);
        segments.retain(|(end_ms, name)| !done.contains(name) && !self.is_too_old(*end_ms, results));
        let read = |(end_ms, name): (i64, String)| async move {
            let permit = SEGMENTS.acquire().await;
            (end_ms, self.archive.read(dir, &name).await, name, permit)
        };
        let mut reads = stream::iter(segments).map(read).buffered(CONCURRENT_READS);
        while let Some((end_ms, bytes, name, _permit)) =
            within(self.began, async { Ok(reads.next().await) }).await?
        {
            if self.is_too_old(end_ms, results) {
                break;
            }
            let bytes = bytes?;
            let query = self.query.clone();
            let deadline = self.began + TIME_LIMIT;
            let path = format!("{dir}/{name}");
            let mut found = std::mem::replace(results, Newest::new(0));
            let scan = move || match scan_segment(&bytes, &query, deadline, &mut found) {
                Ok(()) => found,
                Err(error) => with_warning(found, &path, &error),
            };
            *results = spawn_blocking(scan).await?;
            done.insert(name);
        }
        Ok(())
    }
}

fn late() -> io::Error {
    io::Error::other("time limit reached: narrow the search by node or time")
}

async fn within<T>(began: Instant, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let left = TIME_LIMIT.checked_sub(began.elapsed());
    tokio::time::timeout(left.ok_or_else(late)?, work).await.map_err(|_| late())?
}

fn with_warning(mut results: Newest, path: &str, error: &io::Error) -> Newest {
    results.warnings.push(format!("the archive is incomplete at {path}: {error}"));
    results
}

/// Returns the segments of a node, or of all, each with the end of its time range.
pub(super) fn newest_first(names: Vec<String>, node: &str) -> Vec<(i64, String)> {
    let end = |name: &str| {
        let mut parts = name.strip_suffix(".zst")?.splitn(3, '_');
        let end = parts.next()?.parse().ok()?;
        parts.nth(1).filter(|own| node.is_empty() || *own == node).map(|_| end)
    };
    let mut segments: Vec<(i64, String)> =
        names.into_iter().filter_map(|name| Some((end(&name)?, name))).collect();
    segments.sort_unstable_by(|a, b| b.cmp(a));
    segments
}

fn scan_segment(compressed: &[u8], query: &Query, deadline: Instant, results: &mut Newest) -> io::Result<()> {
    let scanner = Scanner::new(query, deadline);
    let text = decompress(compressed)?;
    let mut rest = &text[..];
    while let Some(header_end) = memchr::memchr(b'\n', rest) {
        let source: Source = serde_json::from_slice(&rest[..header_end])?;
        let end = memchr::memmem::find(rest, b"\n{").map_or(rest.len(), |newline| newline + 1);
        if query.selects(&source) {
            scanner.scan(&rest[header_end + 1..end], &source, results);
        }
        rest = &rest[end..];
    }
    if Instant::now() < deadline { Ok(()) } else { Err(late()) }
}

pub(super) fn decompress(segment: &[u8]) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    zstd::Decoder::new(segment)?.take(MAX_SEGMENT_BYTES + 1).read_to_end(&mut text)?;
    if text.len() as u64 > MAX_SEGMENT_BYTES {
        Err(io::Error::other("the segment is too large"))
    } else {
        Ok(text)
    }
}

pub(super) fn hour_name(hour: i64) -> String {
    Timestamp::from_millisecond(hour * HOUR_MS).unwrap_or_default().strftime("%Y-%m-%dT%H").to_string()
}
