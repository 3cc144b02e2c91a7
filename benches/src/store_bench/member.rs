//! Process of one store member, with a client API on loopback: etcd's `Put`, `Range` and `Watch` over gRPC, for the
//! benchmark's own client only.
//!
//! The product has no such API: its API servers call the store within their process.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use futures::StreamExt;
use store::{
    Consistency, Event, EventKind, Limits, Op, Put, Store, StoreConfig, Timings, Txn, WatchItem, WatchRequest,
};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::mpsc;

use crate::store_bench::frames::{self, END_HEADERS, END_STREAM, Frame, Reader, SendWindow};
use crate::store_bench::grpc;
use crate::store_bench::wire::{self, MessageBuilder, PREFIX};
use crate::tls;

/// Maximum number of responses queued per connection, and written in one batch.
const RESPONSE_QUEUE: usize = 4096;
const RESPONSE_BATCH: usize = 128;

#[derive(clap::Args)]
pub struct Args {
    /// Member id.
    #[arg(long)]
    id: u64,
    /// Directory with the certificates.
    #[arg(long)]
    tls: PathBuf,
    /// Data directory.
    #[arg(long)]
    data: PathBuf,
    /// Address for peers.
    #[arg(long)]
    peer: SocketAddr,
    /// Address for clients.
    #[arg(long)]
    front: SocketAddr,
    /// Initializes a new cluster.
    #[arg(long)]
    begin: bool,
}

/// Serves until killed.
pub async fn run(args: Args) -> Result<()> {
    tracing_subscriber::fmt()
        .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
        .with_writer(std::io::stderr)
        .init();
    let (tls_server, tls_client) = tls::TlsFiles::at(&args.tls).load()?;
    let config = StoreConfig {
        release: env!("CARGO_PKG_VERSION").to_owned(),
        id: args.id,
        is_passive: false,
        data_dir: args.data,
        peer_listen: args.peer,
        peer_advertise: args.peer.to_string(),
        tls_server,
        tls_client,
        peer_server_name: tls::PEER_NAME.to_owned(),
        timings: Timings { catch_up: Duration::from_secs(300), ..Timings::default() },
        limits: Limits::default(),
        history: store::DEFAULT_HISTORY,
        registry: prometheus::Registry::new(),
    };
    let store = Store::open(config).await?;
    if args.begin {
        store.init_cluster().await?;
    }
    let api = Arc::new(ClientApi { store, id: args.id });
    let listener = tokio::net::TcpListener::bind(args.front).await?;
    loop {
        let (socket, _) = listener.accept().await?;
        socket.set_nodelay(true)?;
        let api = api.clone();
        // An error means that the client has disconnected.
        tokio::spawn(async move { drop(api.serve_connection(socket).await) });
    }
}

struct ClientApi {
    store: Store,
    id: u64,
}

impl ClientApi {
    /// Serves one connection, each request in a task of its own. Queued responses are written in one batch.
    async fn serve_connection(self: Arc<Self>, socket: TcpStream) -> Result<()> {
        let (reader, writer) = socket.into_split();
        let (responses, outgoing) = mpsc::channel(RESPONSE_QUEUE);
        let writing = tokio::spawn(write(writer, outgoing));
        let blocks: HashMap<Vec<u8>, &str> =
            wire::METHODS.iter().map(|path| (grpc::request_block(path), *path)).collect();
        let mut reader = Reader::new(reader);
        let window = SendWindow::new();
        reader.preface().await?;
        let mut in_flight: HashMap<u32, &str> = HashMap::new();
        let send = |bytes| drop(responses.try_send(bytes));
        while let Some(frame) = reader.next(&window, send).await? {
            match frame.kind {
                frames::HEADERS => {
                    let path = blocks.get(&frame.payload[..]).context("unsupported request header")?;
                    in_flight.insert(frame.stream, path);
                }
                frames::DATA => {
                    let path =
                        in_flight.remove(&frame.stream).context("request split into several frames")?;
                    let api = self.clone();
                    let responses = responses.clone();
                    tokio::spawn(async move { api.respond(path, &frame, &responses).await });
                }
                _ => {}
            }
        }
        writing.abort();
        Ok(())
    }

    async fn respond(&self, path: &str, frame: &Frame, responses: &mpsc::Sender<Vec<u8>>) {
        let response = match message(&frame.payload) {
            Ok(message) if path == wire::WATCH => {
                self.watch(&message, frame.stream, responses).await.map(|()| Bytes::new())
            }
            Ok(message) => self.dispatch(path, &message).await,
            Err(error) => Err(error),
        };
        let mut out = Vec::with_capacity(response.as_ref().map_or(128, Bytes::len) + 64);
        let trailers = match &response {
            Ok(message) => {
                open_stream(&mut out, frame.stream);
                frames::put_data(&mut out, frame.stream, message, false);
                frames::header_block(&[("grpc-status", "0")])
            }
            Err(error) => {
                frames::header_block(&[("grpc-status", "2"), ("grpc-message", &format!("{error:#}"))])
            }
        };
        frames::put(&mut out, frames::HEADERS, END_HEADERS | END_STREAM, frame.stream, &trailers);
        // Fails if the client has disconnected.
        drop(responses.send(out).await);
    }

    async fn dispatch(&self, path: &str, message: &Bytes) -> Result<Bytes> {
        match path {
            wire::PUT => self.put(message).await,
            wire::RANGE => self.range(message).await,
            wire::STATUS => Ok(self.status()),
            wire::COMMAND => {
                let text = self.command(std::str::from_utf8(message)?).await?;
                let mut response = MessageBuilder::new(text.len() + 8);
                response.bytes(1, text.as_bytes());
                Ok(response.finish())
            }
            _ => bail!("no such method: {path}"),
        }
    }

    async fn put(&self, message: &Bytes) -> Result<Bytes> {
        let request = wire::read_put(message);
        let put = Put {
            key: std::str::from_utf8(request.key)?.to_owned(),
            value: message.slice_ref(request.value),
            ..Put::default()
        };
        let applied = self.store.propose(Txn { preconditions: Vec::new(), ops: vec![Op::Put(put)] }).await?;
        let mut response = MessageBuilder::new(48);
        response.bytes(1, wire::header(self.id, applied.revision, 0).inner());
        Ok(response.finish())
    }

    async fn range(&self, message: &[u8]) -> Result<Bytes> {
        let request = wire::read_put(message);
        let view = self.store.view(Consistency::Linearizable).await?;
        let object = view.get(std::str::from_utf8(request.key)?);
        let mut response = MessageBuilder::new(object.as_ref().map_or(64, |o| o.value.len() + 128));
        response.bytes(1, wire::header(self.id, view.revision(), 0).inner());
        if let Some(o) = object {
            let kv = wire::key_value(o.key.as_bytes(), o.create_revision, o.revision, &o.value.bytes());
            response.bytes(2, kv.inner()).int(4, 1);
        }
        Ok(response.finish())
    }

    /// Sends the events of a watch until it ends or the client disconnects.
    async fn watch(&self, message: &[u8], stream: u32, responses: &mpsc::Sender<Vec<u8>>) -> Result<()> {
        let prefix = wire::read_watch(message);
        let from = self.store.status().revision;
        let mut events = self.store.watch(WatchRequest { prefix, from, field: None })?;
        let mut created = MessageBuilder::new(64);
        created.bytes(1, wire::header(self.id, from, 0).inner()).int(3, 1);
        let mut out = Vec::new();
        open_stream(&mut out, stream);
        frames::put_data(&mut out, stream, &created.finish(), false);
        responses.send(out).await?;
        while let Some(item) = events.next().await {
            if let WatchItem::Event(event) = item? {
                // Encoded once for all watchers.
                let encoded = event.encoding_or_init(0, || encode(&event));
                let mut out = Vec::with_capacity(encoded.len() + 16);
                frames::put_data(&mut out, stream, encoded, false);
                responses.send(out).await?;
            }
        }
        Ok(())
    }

    fn status(&self) -> Bytes {
        let status = self.store.status();
        let mut response = MessageBuilder::new(64);
        response.bytes(1, wire::header(self.id, status.revision, status.term).inner());
        response.int(4, status.leader.unwrap_or(0));
        response.finish()
    }

    /// Executes a command: `add ID ADDR` or `transfer`.
    async fn command(&self, line: &str) -> Result<String> {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            ["add", id, addr] => {
                self.store.add_member(id.parse()?, addr.to_owned()).await?;
                Ok("added".to_owned())
            }
            ["transfer"] => {
                self.store.transfer_leadership().await?;
                Ok("transferred".to_owned())
            }
            _ => bail!("unknown command: {line}"),
        }
    }
}

fn message(body: &Bytes) -> Result<Bytes> {
    if body.len() < PREFIX {
        bail!("request without a message");
    }
    Ok(body.slice(PREFIX..))
}

async fn write(mut socket: OwnedWriteHalf, mut outgoing: mpsc::Receiver<Vec<u8>>) -> Result<()> {
    let mut out = Vec::new();
    frames::put_initial_settings(&mut out);
    let mut batch = Vec::new();
    loop {
        socket.write_all(&out).await?;
        out.clear();
        if outgoing.recv_many(&mut batch, RESPONSE_BATCH).await == 0 {
            return Ok(());
        }
        batch.drain(..).for_each(|bytes| out.extend_from_slice(&bytes));
    }
}

/// Appends the headers of a successful response.
fn open_stream(out: &mut Vec<u8>, stream: u32) {
    const STATUS_200: &[u8] = &[0x88];
    frames::put(out, frames::HEADERS, END_HEADERS, stream, STATUS_200);
}

fn encode(event: &Event) -> Bytes {
    let o = &event.object;
    let kv = wire::key_value(o.key.as_bytes(), o.create_revision, o.revision, &o.value.bytes());
    let mut inner = MessageBuilder::new(kv.inner().len() + 16);
    inner.int(1, u64::from(event.kind == EventKind::Delete)).bytes(2, kv.inner());
    let mut message = MessageBuilder::new(inner.inner().len() + 16);
    message.bytes(11, inner.inner());
    message.finish()
}
