//! Reads a container log from the requested position to its end, and follows it. A log consists of several files:
//! `0.log` is the newest, `0.log.1` the one before it, and so on. Rotation may rename them during reading.

use std::fs::{self, File, Metadata};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use jiff::Timestamp;
use runtime::shim::log::numbered;
use rustix::fs::inotify::WatchFlags;
use tokio::sync::mpsc;

use super::{Filter, Options};
use crate::common::inotify::Watch;

const BLOCK: usize = 64 * 1024;
/// Distance of the records whose times decide where reading begins.
const STRIDE: u64 = 256 << 10;
/// Longer records are skipped.
const MAX_RECORD: usize = 1 << 20;

/// Error of reading a log.
#[derive(Debug, thiserror::Error)]
#[error("failed to open log file {path:?}: {source}")]
pub struct LogError {
    path: PathBuf,
    source: io::Error,
}

/// Sends the log at `path` to `out`, in pieces. With `follow`, ends when `ended` has resolved (the container has
/// written its last byte) and everything is read. Ends early if the receiver is dropped.
pub async fn stream(
    path: &Path,
    options: Options,
    ended: impl Future<Output = ()>,
    out: mpsc::Sender<Bytes>,
) -> Result<(), LogError> {
    let fail = |source| LogError { path: path.to_owned(), source };
    let watch = if options.follow { Some(watch(path).map_err(fail)?) } else { None };
    let mut reader = Reader::open(path, options.tail, options.since).map_err(fail)?;
    let mut filter = Filter::new(options);
    tokio::pin!(ended);
    let mut is_last_round = watch.is_none();
    loop {
        loop {
            let mut piece = Vec::new();
            let more = reader.read(&mut filter, &mut piece).map_err(fail)?;
            if !piece.is_empty() && out.send(piece.into()).await.is_err() {
                return Ok(());
            }
            if filter.is_full() {
                return Ok(());
            }
            if !more {
                break;
            }
        }
        if reader.advance().map_err(fail)? {
            continue;
        }
        let Some(watch) = watch.as_ref().filter(|_| !is_last_round) else { return Ok(()) };
        tokio::select! {
            changed = watch.changed() => changed.map_err(fail)?,
            () = &mut ended => is_last_round = true,
            () = out.closed() => return Ok(()),
        }
    }
}

/// Opens a file of the log. Containers with access to the log directory may have replaced it by a link to another file,
/// or by a pipe without a writer.
fn open(path: &Path) -> io::Result<File> {
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    let file = File::options().read(true).custom_flags(flags).open(path)?;
    match file.metadata()?.is_file() {
        true => Ok(file),
        false => Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file")),
    }
}

fn watch(path: &Path) -> io::Result<Watch> {
    let dir = path.parent().unwrap_or(Path::new("."));
    Watch::new(&[(dir, WatchFlags::CREATE | WatchFlags::MOVED_TO | WatchFlags::MODIFY)])
}

/// Files of the log, newest first. During rotation, one number at a time is missing.
fn log_files(path: &Path) -> Vec<(u32, Metadata)> {
    let mut found = Vec::new();
    let mut missing = 0;
    for number in 0.. {
        match fs::metadata(numbered(path, number)) {
            Ok(meta) => {
                found.push((number, meta));
                missing = 0;
            }
            Err(_) if missing == 1 => break,
            Err(_) => missing += 1,
        }
    }
    found
}

/// Identifies a file regardless of its name: device and inode.
fn identity(meta: &Metadata) -> (u64, u64) {
    (meta.dev(), meta.ino())
}

struct Reader {
    path: PathBuf,
    file: File,
    pending: Vec<u8>,
    skipping: bool,
}

impl Reader {
    /// Starts with the last `tail` records, or with the oldest file that was written at or after `since`.
    fn open(path: &Path, tail: Option<u64>, since: Option<Timestamp>) -> io::Result<Self> {
        let mut file = open(path)?;
        let mut known = vec![identity(&file.metadata()?)];
        let mut lines = tail.unwrap_or(u64::MAX);
        let mut start = tail_offset(&mut file, &mut lines)?;
        for (number, meta) in log_files(path).into_iter().skip_while(|(n, _)| *n == 0) {
            let is_too_old = since.is_some_and(|since| meta.mtime() < since.as_second());
            if lines == 0 || is_too_old {
                break;
            }
            // The file may have been deleted or renamed since the listing.
            let Ok(mut older) = open(&numbered(path, number)) else { break };
            let id = identity(&older.metadata()?);
            if !known.contains(&id) {
                known.push(id);
                start = tail_offset(&mut older, &mut lines)?;
                file = older;
            }
        }
        if let Some(since) = since {
            start = skip_older(&file, start, since)?;
        }
        file.seek(SeekFrom::Start(start))?;
        Ok(Reader { path: path.to_owned(), file, pending: Vec::new(), skipping: false })
    }

    /// Reads the next block. Returns whether there may be more.
    fn read(&mut self, filter: &mut Filter, out: &mut Vec<u8>) -> io::Result<bool> {
        let mut block = [0u8; BLOCK];
        let n = self.file.read(&mut block)?;
        let mut rest = &block[..n];
        while let Some(at) = memchr::memchr(b'\n', rest) {
            let (line, tail) = rest.split_at(at + 1);
            rest = tail;
            if std::mem::take(&mut self.skipping) {
                self.pending.clear();
            } else if self.pending.is_empty() {
                filter.push(line, out);
            } else {
                self.pending.extend_from_slice(line);
                filter.push(&self.pending, out);
                self.pending.clear();
            }
        }
        if self.pending.len() + rest.len() > MAX_RECORD {
            self.skipping = true;
            self.pending.clear();
        } else if !self.skipping {
            self.pending.extend_from_slice(rest);
        }
        Ok(n > 0)
    }

    /// Continues with the next newer file. Returns whether there is one. If the reader was so slow that its file was
    /// removed, it continues with the oldest remaining file.
    fn advance(&mut self) -> io::Result<bool> {
        let own = identity(&self.file.metadata()?);
        loop {
            let files = log_files(&self.path);
            let position = files.iter().find(|(_, meta)| identity(meta) == own).map(|(number, _)| *number);
            let next = match position {
                Some(0) => return Ok(false),
                Some(number) => number - 1,
                None => match files.last() {
                    Some((oldest, _)) => *oldest,
                    None => return Ok(false),
                },
            };
            let file = match open(&numbered(&self.path, next)) {
                Ok(file) => file,
                // Rotation is in progress: the new file will trigger a notification.
                Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(false),
                Err(e) => return Err(e),
            };
            // After a rotation in between, this would be a later file.
            let is_unchanged = position.is_none_or(|number| {
                fs::metadata(numbered(&self.path, number)).is_ok_and(|meta| identity(&meta) == own)
            });
            if is_unchanged {
                self.file = file;
                self.pending.clear();
                return Ok(true);
            }
        }
    }
}

/// Returns the offset of a record shortly before the first one from `since` on. A bisection would miss that after the clock was
/// set back.
fn skip_older(file: &File, mut start: u64, since: Timestamp) -> io::Result<u64> {
    let mut reader = BufReader::with_capacity(1024, file);
    loop {
        reader.seek(SeekFrom::Start(start + STRIDE))?;
        let mut ahead = reader.by_ref().take(MAX_RECORD as u64);
        let next = start + STRIDE + ahead.skip_until(b'\n')? as u64;
        let mut line = Vec::new();
        ahead.read_until(b'\n', &mut line)?;
        match super::parse(&line).and_then(|record| record.time.parse::<Timestamp>().ok()) {
            Some(time) if time < since => start = next,
            _ => return Ok(start),
        }
    }
}

/// Offset of the last `lines` lines. Subtracts the number of lines found from `lines`.
fn tail_offset(file: &mut File, lines: &mut u64) -> io::Result<u64> {
    if *lines == u64::MAX {
        return Ok(0);
    }
    let len = file.seek(SeekFrom::End(0))?;
    if *lines == 0 || len == 0 {
        return Ok(len);
    }
    let mut end = len;
    let mut block = vec![0u8; BLOCK];
    while end > 0 {
        let start = end.saturating_sub(BLOCK as u64);
        let part = &mut block[..(end - start) as usize];
        file.seek(SeekFrom::Start(start))?;
        file.read_exact(part)?;
        for newline in memchr::memrchr_iter(b'\n', part) {
            let at = start + newline as u64;
            if at + 1 != len {
                *lines -= 1;
                if *lines == 0 {
                    return Ok(at + 1);
                }
            }
        }
        end = start;
    }
    *lines -= 1;
    Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use tokio::sync::oneshot;

    fn line(text: &str) -> String {
        format!("2026-11-21T02:00:00Z stdout F {text}\n")
    }

    async fn all(mut rx: mpsc::Receiver<Bytes>) -> String {
        let mut out = Vec::new();
        while let Some(piece) = rx.recv().await {
            out.extend_from_slice(&piece);
        }
        String::from_utf8(out).unwrap()
    }

    #[tokio::test]
    async fn the_last_lines_are_found_across_blocks() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let long = "x".repeat(BLOCK / 3);
        let text: String = (0..10).map(|i| line(&format!("{i}{long}"))).collect();
        std::fs::write(&path, text).unwrap();
        for n in [0u64, 1, 4, 9, 10, 20] {
            let (tx, rx) = mpsc::channel(1000);
            let options = Options { tail: Some(n), ..Options::default() };
            stream(&path, options, std::future::pending(), tx).await.unwrap();
            assert_eq!(all(rx).await.lines().count() as u64, n.min(10), "{n}");
        }
    }

    #[tokio::test]
    async fn older_records_are_skipped_also_after_the_clock_was_set_back() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let time = |second| Timestamp::from_second(1_700_000_000 + second).unwrap();
        let seconds = Vec::from_iter((1000..2000).chain(0..1200));
        let record = |second: &i64| format!("{} stdout F {second:01000}\n", time(*second));
        std::fs::write(&path, String::from_iter(seconds.iter().map(record))).unwrap();
        for (since, lines) in [(0, 2200), (1001, 2199), (1700, 1500), (2000, 0)] {
            let (tx, rx) = mpsc::channel(1000);
            let options = Options { since: Some(time(since)), ..Options::default() };
            stream(&path, options, std::future::pending(), tx).await.unwrap();
            assert_eq!(all(rx).await.lines().count(), lines, "{since}");
        }
        let skipped = skip_older(&File::open(&path).unwrap(), 0, time(2000)).unwrap();
        assert!(skipped + STRIDE > 2_200_000, "{skipped}");
    }

    #[tokio::test]
    async fn following_continues_after_rotation_and_ends_with_the_container() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        std::fs::write(&path, line("one")).unwrap();
        let (tx, mut rx) = mpsc::channel(10);
        let (end_tx, end_rx) = oneshot::channel::<()>();
        let follower = tokio::spawn({
            let path = path.clone();
            async move {
                let options = Options { follow: true, ..Options::default() };
                let ended = async { drop(end_rx.await) };
                stream(&path, options, ended, tx).await.unwrap();
            }
        });
        assert_eq!(rx.recv().await.unwrap(), "one\n");
        let mut file = std::fs::OpenOptions::new().append(true).open(&path).unwrap();
        file.write_all(line("two").as_bytes()).unwrap();
        assert_eq!(rx.recv().await.unwrap(), "two\n");
        std::fs::rename(&path, dir.path().join("log.1")).unwrap();
        std::fs::write(&path, line("three")).unwrap();
        assert_eq!(rx.recv().await.unwrap(), "three\n");
        std::fs::write(&path, format!("{}{}", line("three"), line("last"))).unwrap();
        end_tx.send(()).unwrap();
        assert_eq!(all(rx).await, "last\n");
        follower.await.unwrap();
    }

    /// Guards against attacks such as CVE-2026-53489, where `kubectl logs` shows a file of the host.
    #[tokio::test]
    async fn a_log_that_is_a_link_or_a_pipe_is_not_read() {
        let dir = tempfile::tempdir().unwrap();
        let secret = dir.path().join("secret");
        let path = dir.path().join("0.log");
        std::fs::write(&secret, line("secret")).unwrap();
        let kinds: [fn(&Path, &Path); 3] = [
            |secret, path| std::os::unix::fs::symlink(secret, path).unwrap(),
            |_, path| std::fs::create_dir(path).unwrap(),
            |_, path| {
                let kind = rustix::fs::FileType::Fifo;
                rustix::fs::mknodat(rustix::fs::CWD, path, kind, 0o600.into(), 0).unwrap();
            },
        ];
        for create in kinds {
            create(&secret, &path);
            let (tx, rx) = mpsc::channel(10);
            assert!(stream(&path, Options::default(), std::future::pending(), tx).await.is_err());
            assert_eq!(all(rx).await, "");
            std::fs::remove_file(&path).or_else(|_| std::fs::remove_dir(&path)).unwrap();
        }
    }

    #[tokio::test]
    async fn a_log_is_read_across_its_files() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.log");
        for (number, text) in [(2, "a b"), (1, "c d"), (0, "e f")] {
            let lines: String = text.split(' ').map(line).collect();
            std::fs::write(numbered(&path, number), lines).unwrap();
        }
        for (tail, expected) in
            [(None, "abcdef"), (Some(1), "f"), (Some(2), "ef"), (Some(3), "def"), (Some(9), "abcdef")]
        {
            let (tx, rx) = mpsc::channel(1000);
            let options = Options { tail, ..Options::default() };
            stream(&path, options, std::future::pending(), tx).await.unwrap();
            assert_eq!(all(rx).await.replace('\n', ""), expected, "{tail:?}");
        }
    }

    #[test]
    fn a_slow_reader_continues_with_the_oldest_remaining_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.log");
        let rotate = |text: &str| {
            for number in (1..4).rev() {
                // The first rotations have fewer files.
                let _ = std::fs::rename(numbered(&path, number - 1), numbered(&path, number));
            }
            std::fs::write(&path, line(text)).unwrap();
        };
        rotate("1");
        let mut reader = Reader::open(&path, None, None).unwrap();
        let rest = |reader: &mut Reader| {
            let mut filter = Filter::new(Options::default());
            let mut out = Vec::new();
            loop {
                while reader.read(&mut filter, &mut out).unwrap() {}
                if !reader.advance().unwrap() {
                    return String::from_utf8(out).unwrap().replace('\n', "");
                }
            }
        };
        assert_eq!(rest(&mut reader), "1");
        ["2", "3"].into_iter().for_each(rotate);
        assert_eq!(rest(&mut reader), "23");
        // The reader's file has been removed by now: it would be the fifth.
        ["4", "5", "6", "7"].into_iter().for_each(rotate);
        assert_eq!(rest(&mut reader), "4567");
    }
}
