//! Passes between machines, over a stream in both directions that protects its bytes, as TLS does.
//!
//! The stream's owner ends a blocked read or write. Either side is silent while it syncs its disk.

use std::fs::File;
use std::io::{self, Read, Write};
use std::ops::Range;
use std::path::Path;

use super::content::{self, BLOCK_BYTES, CHUNK_BYTES};
use super::control::{Control, Meter, Progress};
use super::inode::{Inode, invalid, named};
use super::source::{Entry, Pass, Source};
use super::stage::{Mirrored, Stage};
use super::wire::{Digest, Message, VERSION, Wanted, Wire, digest};

/// Number of entries for each round trip. Each holds a file descriptor.
const BATCH: usize = if cfg!(test) { 5 } else { 128 };

/// Sends one pass over the directory `from` to [`receive`], which also gets the reason of a failure.
pub fn send(
    from: &Path,
    stream: impl Read + Write,
    pass: Pass,
    control: Control<'_>,
) -> io::Result<Progress> {
    send_source(Source::open(from, pass), stream, control)
}

pub(super) fn send_source(
    source: io::Result<Source>,
    stream: impl Read + Write,
    control: Control<'_>,
) -> io::Result<Progress> {
    let mut sender = Sender { wire: Wire::new(stream), meter: Meter::new(control) };
    sender.wire.put(&VERSION)?;
    let sent = source.and_then(|source| sender.send_tree(source));
    if let Err(error) = &sent {
        let _disconnected = sender.wire.send(&Message::Failed(error.to_string()));
    }
    sent.map(|()| sender.meter.progress)
}

/// Receives one pass from [`send`] into `stage`, which is created if it is missing. Both sides must name the same `pass`.
/// After an error, the caller closes the stream, and another pass uses the data that has arrived.
pub fn receive(
    stream: impl Read + Write,
    stage: &Path,
    pass: Pass,
    control: Control<'_>,
) -> io::Result<Mirrored> {
    let mut receiver = Receiver { wire: Wire::new(stream), meter: Meter::new(control) };
    let version: u32 = receiver.wire.get()?;
    if version != VERSION {
        return Err(invalid(format!(
            "the source sends format {version} instead of {VERSION}: upgrade both nodes"
        )));
    }
    let mut stage = match receiver.wire.get::<Message>()? {
        Message::Begin(sent, root) if sent == pass => Stage::open(stage, root, &receiver.meter)?,
        other => return Err(unexpected(other)),
    };
    stage.reuses_replaced = true;
    receiver.receive_tree(&mut stage)?;
    let mirrored = stage.close(pass, &receiver.meter)?;
    receiver.wire.send(&())?;
    Ok(mirrored)
}

struct Sender<'a, S> {
    wire: Wire<S>,
    meter: Meter<'a>,
}

impl<S: Read + Write> Sender<'_, S> {
    fn send_tree(&mut self, mut source: Source) -> io::Result<()> {
        self.wire.put(&Message::Begin(source.pass, source.walk.root.attributes()?))?;
        while self.send_batch(&mut source)? == BATCH {}
        self.wire.send(&Message::End)?;
        self.wire.get()
    }

    /// Returns the number of entries.
    fn send_batch(&mut self, source: &mut Source) -> io::Result<usize> {
        let mut batch = Vec::new();
        while batch.len() < BATCH
            && let Some((entry, inode)) = source.next_entry()?
        {
            self.wire.put(&Message::Entry(entry.clone()))?;
            batch.push((entry, inode));
        }
        self.wire.send(&Message::EndOfBatch)?;
        let answers: Vec<Option<Wanted>> = self.wire.get()?;
        for ((entry, inode), wanted) in batch.iter().zip(answers) {
            self.meter.advance(1, if wanted.is_some() { 0 } else { entry.size })?;
            let Some(wanted) = wanted else { continue };
            let file = self.meter.wait_for(|| inode.reader())?;
            self.send_file(&file, entry.size, &wanted)?;
            source.check_unchanged(entry, &file)?;
            self.wire.put(&Message::EndOfFile)?;
        }
        Ok(batch.len())
    }

    fn send_file(&mut self, file: &File, size: u64, wanted: &Wanted) -> io::Result<()> {
        let mut done = 0;
        while done < size {
            let chunk = content::next_chunk(file, done..size)?;
            if done < chunk.start {
                self.wire.put(&Message::Hole(done..chunk.start))?;
            }
            let data = content::read(file, &chunk)?;
            let equal = match wanted.digest {
                Some(theirs) if chunk == (0..size) => vec![theirs == digest(&data)],
                _ if chunk.start < wanted.retained_bytes => self.compare(&chunk, &data)?,
                _ => Vec::new(),
            };
            for (index, (offset, block)) in content::blocks(chunk.start, &data).enumerate() {
                if equal.get(index) != Some(&true) {
                    self.wire.put(&Message::Data(offset..offset + block.len() as u64))?;
                    self.wire.put_bytes(block)?;
                    self.meter.progress.copied_bytes += block.len() as u64;
                }
            }
            self.meter.advance(0, chunk.end - done)?;
            done = chunk.end;
        }
        Ok(())
    }

    /// Returns for each block whether the receiver has it. Both sides hash at the same time.
    fn compare(&mut self, chunk: &Range<u64>, data: &[u8]) -> io::Result<Vec<bool>> {
        self.wire.send(&Message::Compare(chunk.clone()))?;
        let ours = digests(data);
        let theirs: Vec<Digest> = self.wire.get()?;
        Ok(ours.iter().zip(&theirs).map(|(ours, theirs)| ours == theirs).collect())
    }
}

struct Receiver<'a, S> {
    wire: Wire<S>,
    meter: Meter<'a>,
}

impl<S: Read + Write> Receiver<'_, S> {
    fn receive_tree(&mut self, stage: &mut Stage) -> io::Result<()> {
        let mut answers: Vec<Option<Wanted>> = Vec::new();
        let mut outdated: Vec<(Entry, Inode)> = Vec::new();
        loop {
            match self.wire.get::<Message>()? {
                Message::Entry(entry) if answers.len() < BATCH => {
                    let target = stage.place(&entry, &mut self.meter)?;
                    answers.push(target.as_ref().map(|target| prepare(target, entry.size)).transpose()?);
                    outdated.extend(target.map(|target| (entry, target)));
                }
                Message::EndOfBatch => {
                    self.wire.send(&std::mem::take(&mut answers))?;
                    for (entry, target) in outdated.drain(..) {
                        self.receive_file(&target.writer()?, entry.size)?;
                        target
                            .set_attributes(&entry.attributes)
                            .map_err(|error| named(&entry.name, error))?;
                    }
                }
                Message::End if answers.is_empty() => return Ok(()),
                other => return Err(unexpected(other)),
            }
        }
    }

    fn receive_file(&mut self, file: &File, size: u64) -> io::Result<()> {
        let fits = |range: &Range<u64>, limit: u64| {
            range.end <= size && range.end.checked_sub(range.start).is_some_and(|length| length <= limit)
        };
        let mut done = 0;
        loop {
            let end = match self.wire.get::<Message>()? {
                Message::Compare(chunk) if fits(&chunk, CHUNK_BYTES) => {
                    self.wire.send(&digests(&content::read(file, &chunk)?))?;
                    chunk.end
                }
                Message::Hole(hole) if fits(&hole, size) => {
                    content::clear(file, hole.clone(), &mut self.meter)?;
                    hole.end
                }
                Message::Data(block) if fits(&block, BLOCK_BYTES as u64) => {
                    let data = self.wire.get_bytes((block.end - block.start) as usize)?;
                    content::write(file, block.start, &data, &mut self.meter)?;
                    block.end
                }
                Message::EndOfFile => return self.meter.advance(0, size - done),
                other => return Err(unexpected(other)),
            };
            self.meter.advance(0, end.saturating_sub(done))?;
            done = end.max(done);
        }
    }
}

/// Gives an outdated file its new size, and describes it.
fn prepare(target: &Inode, size: u64) -> io::Result<Wanted> {
    let file = target.writer()?;
    let mut wanted = Wanted { retained_bytes: content::resize(&file, size)?, digest: None };
    if wanted.retained_bytes > 0 && size <= BLOCK_BYTES as u64 {
        wanted.digest = Some(digest(&content::read(&file, &(0..size))?));
    }
    Ok(wanted)
}

fn digests(data: &[u8]) -> Vec<Digest> {
    data.chunks(BLOCK_BYTES).map(digest).collect()
}

fn unexpected(message: Message) -> io::Error {
    match message {
        Message::Failed(reason) => io::Error::other(format!("the source failed: {reason:.1000}")),
        _ => invalid("the source sent an unexpected message"),
    }
}
