//! Minimal gRPC client for the store and etcd. It uses little CPU, so that the servers are measured and not the client.
//! Pending requests are written in one batch.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use bytes::{Bytes, BytesMut};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, oneshot};

use crate::store_bench::frames::{self, END_HEADERS, END_STREAM, Reader, SendWindow};
use crate::store_bench::wire::{METHODS, PREFIX};

/// Maximum number of requests in a batch.
const BATCH: usize = 128;

type Pending = std::sync::Mutex<HashMap<u32, PendingCall>>;

enum PendingCall {
    Unary(oneshot::Sender<Result<Bytes>>, Bytes),
    Stream(mpsc::UnboundedSender<Bytes>, BytesMut),
}

enum Outgoing {
    Request(&'static str, Bytes, PendingCall),
    Frames(Vec<u8>),
}

/// Connection. Clones share it.
#[derive(Clone)]
pub struct GrpcChannel(mpsc::UnboundedSender<Outgoing>);

/// Header block of a request. `member.rs` recognizes only these blocks.
pub fn request_block(path: &str) -> Vec<u8> {
    frames::header_block(&[
        (":method", "POST"),
        (":scheme", "http"),
        (":path", path),
        (":authority", "localhost"),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
    ])
}

impl GrpcChannel {
    pub async fn connect(addr: SocketAddr) -> Result<GrpcChannel> {
        let socket = TcpStream::connect(addr).await?;
        socket.set_nodelay(true)?;
        let (reader, mut writer) = socket.into_split();
        let mut settings = frames::PREFACE.to_vec();
        frames::put_initial_settings(&mut settings);
        writer.write_all(&settings).await?;
        let (queue, outgoing) = mpsc::unbounded_channel();
        let pending = Arc::new(Pending::default());
        let window = Arc::new(SendWindow::new());
        tokio::spawn(write(writer, outgoing, pending.clone(), window.clone()));
        let weak_queue = queue.downgrade();
        tokio::spawn(async move {
            let ended = read(reader, &pending, &window, &weak_queue).await;
            let reason = ended.err().map_or("closed".to_owned(), |error| error.to_string());
            let calls = std::mem::take(&mut *pending.lock().unwrap_or_else(|e| e.into_inner()));
            for (_, call) in calls {
                if let PendingCall::Unary(reply, _) = call {
                    // The caller may have been dropped.
                    drop(reply.send(Err(anyhow!("connection closed: {reason}"))));
                }
            }
        });
        Ok(GrpcChannel(queue))
    }

    /// Connects, with retries until `within` has passed.
    pub async fn connect_soon(addr: SocketAddr, within: Duration) -> Result<GrpcChannel> {
        let attempts = async {
            loop {
                if let Ok(channel) = GrpcChannel::connect(addr).await {
                    return channel;
                }
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        tokio::time::timeout(within, attempts)
            .await
            .with_context(|| format!("no connection to {addr} within {within:?}"))
    }

    /// Calls a unary method. Returns the response without its gRPC prefix.
    pub async fn call(&self, path: &'static str, message: Bytes) -> Result<Bytes> {
        let (reply, response) = oneshot::channel();
        let request = Outgoing::Request(path, message, PendingCall::Unary(reply, Bytes::new()));
        self.0.send(request).map_err(|_| anyhow!("connection closed"))?;
        response.await.map_err(|_| anyhow!("connection closed"))?
    }

    /// Calls a streaming method with one request.
    pub fn stream(&self, path: &'static str, message: Bytes) -> Result<ResponseStream> {
        let (sender, responses) = mpsc::unbounded_channel();
        let request = Outgoing::Request(path, message, PendingCall::Stream(sender, BytesMut::new()));
        self.0.send(request).map_err(|_| anyhow!("connection closed"))?;
        Ok(ResponseStream { responses, _channel: self.clone() })
    }
}

/// Responses of a stream.
pub struct ResponseStream {
    responses: mpsc::UnboundedReceiver<Bytes>,
    _channel: GrpcChannel,
}

impl ResponseStream {
    /// Returns the next message without its gRPC prefix, or an error if the stream has ended.
    pub async fn next(&mut self) -> Result<Bytes> {
        self.responses.recv().await.context("the stream ended")
    }
}

async fn write(
    mut socket: OwnedWriteHalf,
    mut outgoing: mpsc::UnboundedReceiver<Outgoing>,
    pending: Arc<Pending>,
    window: Arc<SendWindow>,
) -> Result<()> {
    let blocks: HashMap<&str, Vec<u8>> = METHODS.iter().map(|path| (*path, request_block(path))).collect();
    let mut next_stream = 1;
    let mut batch = Vec::new();
    let mut out = Vec::new();
    while outgoing.recv_many(&mut batch, BATCH).await > 0 {
        for request in batch.drain(..) {
            match request {
                Outgoing::Frames(bytes) => out.extend_from_slice(&bytes),
                Outgoing::Request(path, message, call) => {
                    if !window.try_reserve(message.len()) {
                        socket.write_all(&out).await?;
                        out.clear();
                        window.reserve(message.len()).await;
                    }
                    let once = matches!(call, PendingCall::Unary(..));
                    pending.lock().unwrap_or_else(|e| e.into_inner()).insert(next_stream, call);
                    frames::put(&mut out, frames::HEADERS, END_HEADERS, next_stream, &blocks[path]);
                    frames::put_data(&mut out, next_stream, &message, once);
                    next_stream += 2;
                }
            }
        }
        socket.write_all(&out).await?;
        out.clear();
    }
    Ok(())
}

async fn read(
    socket: OwnedReadHalf,
    pending: &Pending,
    window: &SendWindow,
    queue: &mpsc::WeakUnboundedSender<Outgoing>,
) -> Result<()> {
    let mut reader = Reader::new(socket);
    let send = |bytes| {
        if let Some(queue) = queue.upgrade() {
            // Fails only if the connection is closed.
            drop(queue.send(Outgoing::Frames(bytes)));
        }
    };
    while let Some(frame) = reader.next(window, send).await? {
        let mut pending = pending.lock().unwrap_or_else(|e| e.into_inner());
        let ended = frame.kind == frames::RESET || frame.flags & END_STREAM != 0;
        let Some(call) = pending.get_mut(&frame.stream) else { continue };
        if frame.kind == frames::DATA {
            call.receive(frame.payload.clone());
        }
        if ended && let Some(PendingCall::Unary(reply, message)) = pending.remove(&frame.stream) {
            let response = if message.len() >= PREFIX {
                Ok(message.slice(PREFIX..))
            } else {
                Err(anyhow!("response without a message: {:?}", String::from_utf8_lossy(&frame.payload)))
            };
            // The caller may have been dropped.
            drop(reply.send(response));
        }
    }
    Ok(())
}

impl PendingCall {
    /// Adds received data. A stream delivers every complete message.
    fn receive(&mut self, data: Bytes) {
        match self {
            PendingCall::Unary(_, message) if message.is_empty() => *message = data,
            PendingCall::Unary(_, message) => {
                let mut joined = BytesMut::from(std::mem::take(message));
                joined.extend_from_slice(&data);
                *message = joined.freeze();
            }
            PendingCall::Stream(sender, buffer) => {
                buffer.extend_from_slice(&data);
                while let Some(prefix) = buffer.first_chunk::<PREFIX>() {
                    let len = u32::from_be_bytes([prefix[1], prefix[2], prefix[3], prefix[4]]) as usize;
                    if buffer.len() < PREFIX + len {
                        break;
                    }
                    let message = buffer.split_to(PREFIX + len).freeze().slice(PREFIX..);
                    // The stream may have been dropped.
                    drop(sender.send(message));
                }
            }
        }
    }
}
