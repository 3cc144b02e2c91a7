//! Download of a blob into a file, which is unpacked while it is still growing.
//!
//! Received data is never requested again: after a connection failure or a restart of the agent, the download
//! resumes at the end of the file.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base::Backoff;
use parking_lot::{Condvar, Mutex};
use sha2::{Digest, Sha256};
use tokio::time::Instant;

use super::registry::response::{RegistryError, connection_error};
use super::registry::tls::READ_TIMEOUT;

/// Maximum number of consecutive attempts that receive less than [`MIN_PROGRESS`].
const MAX_FAILED_ATTEMPTS: u32 = 5;
/// An attempt that receives this many bytes resets the count of failed ones. A connection must receive as
/// many within [`READ_TIMEOUT`], from its first byte on.
const MIN_PROGRESS: u64 = 64 << 10;
const BACKOFF: Backoff = Backoff::jittered(Duration::from_millis(200), Duration::from_secs(5));

/// Failure of a download.
#[derive(Debug)]
pub enum DownloadError {
    /// The registry refused the request or did not send the complete blob.
    Registry(RegistryError),
    /// The content does not match the digest; contains the digest received.
    BadDigest(String),
    /// The blob is larger than the size in the manifest.
    TooLarge,
    /// The file could not be written or read.
    File(io::Error),
    /// The reader has stopped reading.
    ReaderClosed,
}

/// State shared by the writer and the reader of a file.
#[derive(Default)]
struct State {
    /// Number of bytes available to the reader.
    length: u64,
    /// Set when the download has ended: whether the file is complete and verified.
    end: Option<bool>,
    /// Set after the reader has stopped reading.
    reader_closed: bool,
}

#[derive(Default)]
struct SharedState {
    state: Mutex<State>,
    changed: Condvar,
}

impl SharedState {
    fn update(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state.lock());
        self.changed.notify_all();
    }
}

/// Reader of a file that is still being written; blocks until more data is available.
pub struct GrowingFileReader {
    file: File,
    at: u64,
    shared: Arc<SharedState>,
}

impl Read for GrowingFileReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut state = self.shared.state.lock();
        while state.length <= self.at {
            match state.end {
                Some(true) => return Ok(0),
                Some(false) => return Err(ErrorKind::ConnectionAborted.into()),
                None => self.shared.changed.wait(&mut state),
            }
        }
        let ready = usize::try_from(state.length - self.at).unwrap_or(usize::MAX);
        drop(state);
        let most = buffer.len().min(ready);
        let count = self.file.read_at(&mut buffer[..most], self.at)?;
        if count == 0 && most > 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        self.at += count as u64;
        Ok(count)
    }
}

impl Drop for GrowingFileReader {
    fn drop(&mut self) {
        self.shared.update(|state| state.reader_closed = true);
    }
}

/// Writer of the file. If it is dropped before the download is complete, the reader gets an error.
pub struct Download {
    file: File,
    hash: Sha256,
    digest: String,
    size: u64,
    length: u64,
    shared: Arc<SharedState>,
}

impl Drop for Download {
    fn drop(&mut self) {
        self.shared.update(|state| state.end = Some(state.end == Some(true)));
    }
}

impl Download {
    /// Opens the file at `path` for a blob and resumes at its end. Blocking, because the existing content is
    /// hashed.
    pub fn open(path: &Path, digest: &str, size: u64) -> io::Result<Download> {
        let file = File::options().read(true).append(true).create(true).open(path)?;
        let mut hash = Sha256::new();
        let mut length = file.metadata()?.len();
        if length > size {
            file.set_len(0)?;
            length = 0;
        }
        let mut chunk = vec![0; 256 << 10];
        let mut at = 0;
        while at < length {
            let count = file.read_at(&mut chunk, at)?;
            if count == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            hash.update(&chunk[..count]);
            at += count as u64;
        }
        let shared = Arc::<SharedState>::default();
        shared.update(|state| state.length = length);
        Ok(Download { file, hash, digest: digest.to_owned(), size, length, shared })
    }

    /// Returns the number of bytes received.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// Returns a reader of the file.
    pub fn reader(&self) -> io::Result<GrowingFileReader> {
        Ok(GrowingFileReader { file: self.file.try_clone()?, at: 0, shared: self.shared.clone() })
    }

    /// Downloads the rest. `request` requests the blob from an offset and returns the offset at which the
    /// response begins; `progress` is called with the number of new bytes.
    pub async fn finish<A>(
        mut self,
        mut request: impl FnMut(u64) -> A,
        mut progress: impl FnMut(u64),
    ) -> Result<(), DownloadError>
    where
        A: Future<Output = Result<(reqwest::Response, u64), RegistryError>>,
    {
        let mut failed_attempts = 0;
        while self.length < self.size {
            let before = self.length;
            let started = Instant::now();
            let error = match request(self.length).await {
                Ok((response, offset)) => match self.receive(response, offset, &mut progress).await? {
                    Some(error) => error,
                    None => break,
                },
                Err(error) => error,
            };
            failed_attempts = if self.length - before >= MIN_PROGRESS { 0 } else { failed_attempts + 1 };
            // Not repeated, because other pulls of the node wait for this one.
            let is_stalled = failed_attempts > 0 && started.elapsed() >= READ_TIMEOUT;
            if !error.is_temporary() || is_stalled || failed_attempts >= MAX_FAILED_ATTEMPTS {
                return Err(DownloadError::Registry(error));
            }
            tracing::debug!(
                digest = self.digest,
                received = self.length,
                size = self.size,
                ?error,
                "resuming a download"
            );
            if failed_attempts > 0 {
                tokio::time::sleep(error.retry_after().unwrap_or(BACKOFF.delay_after(failed_attempts))).await;
            }
        }
        let got = format!("sha256:{}", hex::encode(std::mem::take(&mut self.hash).finalize()));
        if got != self.digest {
            return Err(DownloadError::BadDigest(got));
        }
        self.shared.update(|state| state.end = Some(true));
        Ok(())
    }

    /// Appends a response to the file; returns the failure if it ended before the blob was complete.
    async fn receive(
        &mut self,
        mut response: reqwest::Response,
        offset: u64,
        progress: &mut impl FnMut(u64),
    ) -> Result<Option<RegistryError>, DownloadError> {
        let interrupted = |reason: &str| Ok(Some(RegistryError::Interrupted(reason.into())));
        // A registry without support for range requests sends the whole blob.
        let mut to_skip = self.length - offset;
        let mut since = None;
        let mut received = 0;
        loop {
            let chunk = match response.chunk().await {
                Ok(Some(chunk)) => chunk,
                Ok(None) => return interrupted("the connection was closed before the end of the blob"),
                Err(e) => return Ok(Some(connection_error(e))),
            };
            received += chunk.len() as u64;
            let skipped = to_skip.min(chunk.len() as u64);
            to_skip -= skipped;
            let new = &chunk[skipped as usize..];
            if self.length + new.len() as u64 > self.size {
                return Err(DownloadError::TooLarge);
            }
            if self.shared.state.lock().reader_closed {
                return Err(DownloadError::ReaderClosed);
            }
            self.hash.update(new);
            // Writes only to the page cache, which is faster than using another thread.
            self.file.write_all(new).map_err(DownloadError::File)?;
            self.length += new.len() as u64;
            self.shared.update(|state| state.length = self.length);
            progress(new.len() as u64);
            if self.length == self.size {
                return Ok(None);
            }
            if since.get_or_insert_with(Instant::now).elapsed() > READ_TIMEOUT {
                if received < MIN_PROGRESS {
                    return interrupted("the connection is too slow");
                }
                (since, received) = (Some(Instant::now()), 0);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;
    use crate::image::registry::tls;
    use crate::image::store::sha256_digest;

    /// Downloads from a registry that is silent for these numbers of seconds before its headers, and before each half of
    /// the blob. Returns the success and the number of requests.
    async fn download_after(silences_s: [u64; 3]) -> (bool, u32) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let url = format!("http://{}/", listener.local_addr().expect("address"));
        let (received, mut on_received) = tokio::sync::mpsc::unbounded_channel();
        tokio::spawn(async move {
            let (mut tcp, _) = listener.accept().await.expect("accept");
            assert!(tcp.read(&mut [0; 4096]).await.expect("request") > 0);
            let parts = ["HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n", "a", "b"];
            for (seconds, part) in silences_s.into_iter().zip(parts) {
                tokio::time::pause();
                tokio::time::sleep(Duration::from_secs(seconds)).await;
                tokio::time::resume();
                tcp.write_all(part.as_bytes()).await.expect("write");
                on_received.recv().await;
            }
        });
        let client = tls::client(&Default::default(), &Default::default(), None).expect("client");
        let file = tempfile::NamedTempFile::new().expect("file");
        let download = Download::open(file.path(), &sha256_digest(b"ab"), 2).expect("open");
        let requests = Cell::new(0);
        // The server may have ended.
        let confirm = |_| _ = received.send(());
        let request = |_| async {
            if requests.replace(requests.get() + 1) > 0 {
                return Err(RegistryError::NotFound);
            }
            let response = client.get(&url).send().await.map_err(connection_error)?;
            confirm(0);
            Ok((response, 0))
        };
        (download.finish(request, confirm).await.is_ok(), requests.get())
    }

    #[tokio::test]
    async fn a_registry_may_be_silent_for_minutes() {
        assert_eq!(download_after([240, 0, 0]).await, (true, 1));
        assert_eq!(download_after([0, 240, 120]).await, (true, 1));
        assert_eq!(download_after([400, 0, 0]).await, (false, 1));
    }

    #[test]
    fn a_reader_waits_for_data_until_the_download_ends() {
        let dir = tempfile::tempdir().expect("tempdir");
        let path = dir.path().join("blob");
        for complete in [true, false] {
            std::fs::write(&path, b"first ").expect("write");
            let mut download = Download::open(&path, "", 100).expect("open");
            let mut reader = download.reader().expect("reader");
            let read = std::thread::spawn(move || {
                let mut text = String::new();
                reader.read_to_string(&mut text).map(|_| text)
            });
            download.file.write_all(b"second").expect("write");
            download.shared.update(|state| state.length = 12);
            if complete {
                download.shared.update(|state| state.end = Some(true));
            }
            drop(download);
            let text = read.join().expect("thread");
            assert_eq!(text.ok().as_deref(), complete.then_some("first second"));
        }
    }

    #[test]
    fn a_file_longer_than_the_blob_is_truncated() {
        let dir = tempfile::tempdir().expect("tempdir");
        let path = dir.path().join("blob");
        std::fs::write(&path, b"12345").expect("write");
        for (size, length) in [(9, 5), (5, 5), (4, 0)] {
            assert_eq!(Download::open(&path, "", size).expect("open").length(), length);
        }
    }
}
