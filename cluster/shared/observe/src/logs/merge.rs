//! Merges the small segments of a node in the archive, so that a search of a day reads tens of files for it, not thousands.
//!
//! A merged segment is written before its parts are deleted. A search that finds both returns each line once.

use std::io;

use futures::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use tokio::task::spawn_blocking;

use super::archive::{
    Archive, HOUR_MS, MAX_SEGMENT_BYTES, SEGMENT_BYTES, decompress, hour_name, newest_first,
};

const CONCURRENT_REQUESTS: usize = 4;

/// Failure of [`merge`].
#[derive(Debug)]
pub enum MergeError {
    /// The archive is as before, or has some lines twice.
    Other(io::Error),
    /// The parts of a merged segment were not deleted. Further merges would fill the archive with copies.
    NotDeleted(io::Error),
}

/// Merges the segments of `node` in the hour of `now` and in that before.
pub async fn merge(archive: &dyn Archive, node: &str, now: Timestamp) -> Result<(), MergeError> {
    let hour = now.as_millisecond().div_euclid(HOUR_MS);
    for dir in [hour - 1, hour].map(hour_name) {
        let mut segments = newest_first(archive.list(&dir).await.map_err(MergeError::Other)?, node);
        segments.retain(|(_, name)| !name.split('_').nth(1).is_some_and(|part| part.starts_with('f')));
        if segments.len() > 1 {
            Merger { archive, dir: &dir, node, now }.merge(segments).await?;
        }
    }
    Ok(())
}

struct Merger<'a> {
    archive: &'a dyn Archive,
    dir: &'a str,
    node: &'a str,
    now: Timestamp,
}

/// The text of consecutive segments.
#[derive(Default)]
struct Batch {
    text: Vec<u8>,
    names: Vec<String>,
    end_ms: i64,
}

impl Merger<'_> {
    async fn merge(&self, newest_first: Vec<(i64, String)>) -> Result<(), MergeError> {
        let read = |(end_ms, name): (i64, String)| async move {
            let segment = self.archive.read(self.dir, &name).await?;
            Ok::<_, io::Error>((end_ms, name, spawn_blocking(move || decompress(&segment)).await?))
        };
        let mut segments =
            stream::iter(newest_first.into_iter().rev()).map(read).buffered(CONCURRENT_REQUESTS);
        let mut batch = Batch::default();
        let mut written = 0;
        while let Some((end_ms, name, text)) = segments.try_next().await.map_err(MergeError::Other)? {
            // A damaged segment stays, and searches warn of it.
            let Some(text) = text.ok().filter(|text| text.len() as u64 <= MAX_SEGMENT_BYTES / 2) else {
                continue;
            };
            batch.text.extend(text);
            batch.names.push(name);
            batch.end_ms = end_ms;
            if batch.text.len() >= SEGMENT_BYTES {
                written += 1;
                self.replace(std::mem::take(&mut batch), &format!("f{written}")).await?;
            }
        }
        if batch.names.len() > 1 { self.replace(batch, "m").await } else { Ok(()) }
    }

    async fn replace(&self, Batch { text, names, end_ms }: Batch, part: &str) -> Result<(), MergeError> {
        // With the time, so that it replaces no other segment.
        let name = format!("{end_ms}_{part}-{}_{}.zst", self.now.as_millisecond(), self.node);
        let write = async {
            self.archive
                .write(self.dir, &name, spawn_blocking(move || zstd::bulk::compress(&text, 3)).await??)
                .await
        };
        write.await.map_err(MergeError::Other)?;
        let delete = |old: String| async move { self.archive.delete(self.dir, &old).await };
        let old = stream::iter(names.into_iter().filter(|old| *old != name).map(Ok).collect::<Vec<_>>());
        old.try_for_each_concurrent(CONCURRENT_REQUESTS, delete).await.map_err(MergeError::NotDeleted)
    }
}
