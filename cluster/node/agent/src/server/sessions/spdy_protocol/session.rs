//! SPDY connection: one task reads frames and distributes them to streams, another writes the frames of all streams.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::frame::{Codec, Frame, Headers};

/// Frames buffered for the reader of one stream. When the buffer is full, the connection is not read any further.
const STREAM_BACKLOG: usize = 64;
/// Frames buffered for writing.
const WRITE_BACKLOG: usize = 64;
/// Limit for the streams of a connection. A stream counts until this side has dropped it, even if the peer closed it.
const MAX_STREAMS: usize = 1000;
/// Longest data frame sent, in bytes.
const MAX_DATA: usize = 64 * 1024;
/// Time for the peer to read the buffered output and close the connection: a kubelet's limit for idle streams.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(4 * 3600);

const RST_REFUSED: u32 = 3;
const RST_CANCEL: u32 = 5;

/// Connection that accepts streams. When dropped, it writes the frames already sent, then closes the connection with
/// all its streams.
pub struct Session {
    incoming: mpsc::Receiver<Stream>,
    _end: DropGuard,
}

/// Stream opened by the peer; the reply has already been sent.
pub struct Stream {
    headers: Headers,
    data: mpsc::Receiver<Bytes>,
    sender: StreamSender,
}

/// Sending half of a stream. Clones send on the same stream.
#[derive(Clone)]
pub struct StreamSender {
    id: u32,
    out: mpsc::Sender<Frame>,
    _permit: Arc<OwnedSemaphorePermit>,
}

impl Session {
    /// Runs the SPDY protocol on `io` until either side closes it.
    pub fn serve<I>(io: I) -> Session
    where
        I: AsyncRead + AsyncWrite + Send + 'static,
    {
        let (mut read, write) = tokio::io::split(io);
        let (out, out_rx) = mpsc::channel(WRITE_BACKLOG);
        let (incoming_tx, incoming) = mpsc::channel(STREAM_BACKLOG);
        let end = CancellationToken::new();
        tokio::spawn(write_frames(write, out_rx, end.clone()));
        let slots = Arc::new(Semaphore::new(MAX_STREAMS));
        let reader = Reader { out, incoming: incoming_tx, streams: HashMap::new(), slots };
        let reader_end = end.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = reader.run(&mut read) => return,
                () = reader_end.cancelled() => {}
            }
            // A ping to a closed socket would reset the connection, and discard the output that is still being sent.
            let mut discarded = tokio::io::sink();
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, tokio::io::copy(&mut read, &mut discarded)).await;
        });
        Session { incoming, _end: end.drop_guard() }
    }

    /// Returns the next stream opened by the peer; `None` when the connection has ended.
    pub async fn accept(&mut self) -> Option<Stream> {
        self.incoming.recv().await
    }
}

impl Stream {
    /// Value of a header from the opening of the stream (names are lower case).
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(n, _)| n == name).map(|(_, v)| v.as_str())
    }

    /// Next bytes; `None` after the peer's FIN or reset, or when the connection has ended.
    pub async fn recv(&mut self) -> Option<Bytes> {
        self.data.recv().await
    }

    pub fn sender(&self) -> StreamSender {
        self.sender.clone()
    }
}

impl StreamSender {
    /// Sends all of `data`. Fails if the connection is closed.
    pub async fn send(&self, mut data: Bytes) -> Result<(), Closed> {
        while !data.is_empty() {
            let part = data.split_to(data.len().min(MAX_DATA));
            self.frame(Frame::Data { stream: self.id, fin: false, data: part }).await?;
        }
        Ok(())
    }

    /// Closes this side of the stream.
    pub async fn finish(&self) -> Result<(), Closed> {
        self.frame(Frame::Data { stream: self.id, fin: true, data: Bytes::new() }).await
    }

    /// Resets the stream, which closes both sides at once.
    pub async fn reset(&self) -> Result<(), Closed> {
        self.frame(Frame::RstStream { stream: self.id, status: RST_CANCEL }).await
    }

    /// Resolves when the connection is closed.
    pub async fn closed(&self) {
        self.out.closed().await;
    }

    async fn frame(&self, frame: Frame) -> Result<(), Closed> {
        self.out.send(frame).await.map_err(|_| Closed)
    }
}

/// The connection of a stream is closed.
#[derive(Debug, thiserror::Error)]
#[error("the connection is closed")]
pub struct Closed;

async fn write_frames<W: AsyncWrite + Unpin>(
    mut write: W,
    mut frames: mpsc::Receiver<Frame>,
    end: CancellationToken,
) {
    let mut buf = BytesMut::new();
    let mut codec = Codec::default();
    loop {
        let frame = tokio::select! {
            biased;
            frame = frames.recv() => frame,
            () = end.cancelled() => None,
        };
        let Some(frame) = frame else { break };
        codec.encode(&frame, &mut buf);
        while buf.len() < MAX_DATA
            && let Ok(frame) = frames.try_recv()
        {
            codec.encode(&frame, &mut buf);
        }
        if write.write_all(&buf).await.is_err() || write.flush().await.is_err() {
            return;
        }
        buf.clear();
    }
    // The peer may already be gone.
    let _ = write.shutdown().await;
}

struct Reader {
    out: mpsc::Sender<Frame>,
    incoming: mpsc::Sender<Stream>,
    /// Streams on which the peer may still send.
    streams: HashMap<u32, mpsc::Sender<Bytes>>,
    /// Limits the number of streams.
    slots: Arc<Semaphore>,
}

impl Reader {
    async fn run<R: AsyncRead + Unpin>(mut self, mut read: R) {
        let mut codec = Codec::default();
        let mut buf = BytesMut::new();
        loop {
            match codec.decode(&mut buf) {
                Ok(Some(frame)) => {
                    if !self.handle(frame).await {
                        return;
                    }
                    continue;
                }
                Ok(None) => {}
                Err(error) => {
                    tracing::debug!(%error, "SPDY connection closed: invalid frame");
                    return;
                }
            }
            // Without room, the buffer would grow by only 64 bytes.
            buf.reserve(MAX_DATA / 2);
            match read.read_buf(&mut buf).await {
                Ok(n) if n > 0 => {}
                _ => return,
            }
        }
    }

    /// Handles a frame. Returns whether the connection continues.
    async fn handle(&mut self, frame: Frame) -> bool {
        match frame {
            Frame::SynStream { stream, fin, headers } => self.open(stream, fin, headers).await,
            Frame::Data { stream, fin, data } => {
                if let Some(tx) = self.streams.get(&stream) {
                    let gone = !data.is_empty() && tx.send(data).await.is_err();
                    if fin || gone {
                        self.streams.remove(&stream);
                    }
                }
                true
            }
            Frame::RstStream { stream, .. } | Frame::Headers { stream, fin: true, .. } => {
                self.streams.remove(&stream);
                true
            }
            Frame::Ping { id } if id % 2 == 1 => self.send(Frame::Ping { id }).await,
            Frame::GoAway { .. } => !self.streams.is_empty(),
            _ => true,
        }
    }

    async fn open(&mut self, id: u32, fin: bool, headers: Headers) -> bool {
        let Ok(permit) = self.slots.clone().try_acquire_owned() else {
            return self.send(Frame::RstStream { stream: id, status: RST_REFUSED }).await;
        };
        // Removes streams whose reader was dropped, because the peer may never close them.
        self.streams.retain(|_, reader| !reader.is_closed());
        let (tx, data) = mpsc::channel(STREAM_BACKLOG);
        if !fin {
            self.streams.insert(id, tx);
        }
        let sender = StreamSender { id, out: self.out.clone(), _permit: Arc::new(permit) };
        let stream = Stream { headers, data, sender };
        if !self.send(Frame::SynReply { stream: id, fin: false, headers: Vec::new() }).await {
            return false;
        }
        if self.incoming.send(stream).await.is_err() {
            return self.send(Frame::RstStream { stream: id, status: RST_REFUSED }).await;
        }
        true
    }

    async fn send(&self, frame: Frame) -> bool {
        self.out.send(frame).await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stream_is_accepted_and_carries_data_in_both_directions() {
        let (client, server) = tokio::io::duplex(4096);
        let mut session = Session::serve(server);
        let (mut read, mut write) = tokio::io::split(client);
        let mut enc = Codec::default();
        let mut dec = Codec::default();
        let mut wire = BytesMut::new();
        let headers = vec![("streamtype".to_string(), "data".to_string())];
        enc.encode(&Frame::SynStream { stream: 1, fin: false, headers }, &mut wire);
        enc.encode(&Frame::Data { stream: 1, fin: true, data: Bytes::from_static(b"abc") }, &mut wire);
        enc.encode(&Frame::Ping { id: 1 }, &mut wire);
        write.write_all(&wire).await.unwrap();

        let mut stream = session.accept().await.unwrap();
        assert_eq!(stream.header("streamtype"), Some("data"));
        assert_eq!(stream.recv().await.unwrap(), Bytes::from_static(b"abc"));
        assert_eq!(stream.recv().await, None);
        stream.sender().send(Bytes::from_static(b"xyz")).await.unwrap();
        stream.sender().finish().await.unwrap();
        drop(session);

        let mut all = Vec::new();
        read.read_to_end(&mut all).await.unwrap();
        let mut buf = BytesMut::from(&all[..]);
        let mut frames = Vec::new();
        while let Some(f) = dec.decode(&mut buf).unwrap() {
            frames.push(f);
        }
        assert_eq!(frames.len(), 4);
        assert_eq!(frames[0], Frame::SynReply { stream: 1, fin: false, headers: vec![] });
        assert!(frames.contains(&Frame::Ping { id: 1 }));
        assert!(frames.contains(&Frame::Data { stream: 1, fin: false, data: Bytes::from_static(b"xyz") }));
        assert!(frames.contains(&Frame::Data { stream: 1, fin: true, data: Bytes::new() }));
    }

    #[tokio::test(start_paused = true)]
    async fn an_ended_session_stays_open_for_a_slow_peer() {
        let (mut client, server) = tokio::io::duplex(4096);
        drop(Session::serve(server));
        let mut ping = BytesMut::new();
        Codec::default().encode(&Frame::Ping { id: 1 }, &mut ping);
        for (pause, is_open) in [(Duration::from_secs(3600), true), (CLOSE_TIMEOUT, false)] {
            tokio::time::sleep(pause).await;
            assert_eq!(client.write_all(&ping).await.is_ok(), is_open);
        }
    }

    #[tokio::test]
    async fn a_stream_counts_until_this_side_drops_it() {
        let (client, server) = tokio::io::duplex(1 << 20);
        let mut session = Session::serve(server);
        let (mut read, mut write) = tokio::io::split(client);
        let mut enc = Codec::default();
        let mut dec = Codec::default();
        let mut open = |numbers: std::ops::Range<usize>| {
            let mut wire = BytesMut::new();
            for number in numbers {
                let stream = 2 * number as u32 + 1;
                enc.encode(
                    &Frame::SynStream { stream, fin: number % 2 == 0, headers: Vec::new() },
                    &mut wire,
                );
            }
            wire
        };
        write.write_all(&open(0..MAX_STREAMS + 1)).await.unwrap();
        let mut held = Vec::new();
        while held.len() < MAX_STREAMS {
            held.push(session.accept().await.unwrap());
        }
        let mut buf = BytesMut::new();
        let mut refused = None;
        while refused.is_none() {
            match dec.decode(&mut buf).unwrap() {
                Some(Frame::RstStream { stream, status }) => refused = Some((stream, status)),
                Some(_) => {}
                None => assert_ne!(read.read_buf(&mut buf).await.unwrap(), 0),
            }
        }
        assert_eq!(refused, Some((2 * MAX_STREAMS as u32 + 1, RST_REFUSED)));

        held.pop();
        write.write_all(&open(MAX_STREAMS + 1..MAX_STREAMS + 2)).await.unwrap();
        assert!(session.accept().await.is_some());
    }
}
