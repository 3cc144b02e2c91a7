//! gRPC client.

use std::error::Error;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, StreamExt, TryStreamExt};
use http::Uri;
use http::uri::PathAndQuery;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use prost::Message;
use tokio::net::{TcpStream, UnixStream};
use tonic::Code;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status, Streaming};
use tower::service_fn;

use crate::codec::Encoded;
use crate::socket_path::SocketPath;

/// Maximum length of an error message, in characters.
const MAX_MESSAGE: usize = 512;

/// Error of a call, displayed as by Go's clients.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("rpc error: code = {} desc = {message}", code_name(*code))]
pub struct RpcError {
    pub code: Code,
    pub message: String,
}

impl RpcError {
    fn new(status: &Status) -> Self {
        // Only errors of the connection have a cause. Whether the server executed the call is then unknown.
        let Some(mut cause) = status.source() else {
            let message = status.message().chars().take(MAX_MESSAGE).collect();
            return Self { code: status.code(), message };
        };
        while let Some(next) = cause.source() {
            cause = next;
        }
        Self { code: Code::Unavailable, message: cause.to_string() }
    }
}

/// Returns the name of a status code in Go's notation, which Kubernetes uses in metrics and messages.
pub fn code_name(code: Code) -> String {
    match code {
        Code::Ok => "OK".to_owned(),
        Code::Cancelled => "Canceled".to_owned(),
        code => format!("{code:?}"),
    }
}

/// Client of one server. Connects at the first call, and again after a failure.
#[derive(Debug)]
pub struct Client {
    socket: PathBuf,
    channel: OnceLock<Channel>,
}

impl Client {
    /// Returns a client for a Unix socket. A name that begins with `@` is that of an abstract socket.
    pub fn new(socket: &Path) -> Self {
        Self { socket: socket.to_owned(), channel: OnceLock::new() }
    }

    /// Returns a client that uses one open connection.
    pub fn over(stream: TcpStream) -> Self {
        let stream = Mutex::new(Some(stream));
        let connector = service_fn(move |_: Uri| {
            let stream = stream.lock().take().ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected));
            async { stream.map(TokioIo::new) }
        });
        let channel = endpoint().connect_with_connector_lazy(connector);
        Self { socket: PathBuf::new(), channel: OnceLock::from(channel) }
    }

    /// Path of the socket.
    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// Calls a method (`/PACKAGE.SERVICE/METHOD`).
    ///
    /// # Errors
    /// The status of the server; `Unavailable` without a connection, `DeadlineExceeded` after `timeout`.
    pub async fn call<Q, A>(&self, method: &'static str, request: Q, timeout: Duration) -> Result<A, RpcError>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        decode(self.call_encoded(method, request.encode_to_vec(), timeout).await?)
    }

    /// Calls a method that responds with a stream of messages, without a timeout.
    ///
    /// # Errors
    /// The status of the server; `Unavailable` without a connection.
    pub async fn stream<A: Message + Default + 'static>(
        &self,
        method: &'static str,
        request: impl Message,
    ) -> Result<BoxStream<'static, Result<A, RpcError>>, RpcError> {
        let messages =
            self.start(method, request.encode_to_vec()).await.map_err(|status| RpcError::new(&status))?;
        Ok(messages.map(|message| decode(message.map_err(|status| RpcError::new(&status))?)).boxed())
    }

    /// Boxed and without the types of the messages, so that it is compiled once.
    fn start(
        &self,
        method: &'static str,
        request: Vec<u8>,
    ) -> BoxFuture<'static, Result<Streaming<Bytes>, Status>> {
        let mut client = Grpc::new(self.channel.get_or_init(|| connect_lazily(&self.socket)).clone());
        Box::pin(async move {
            client.ready().await.map_err(|error| Status::from_error(error.into()))?;
            let response =
                client.server_streaming(Request::new(request), PathAndQuery::from_static(method), Encoded);
            Ok(response.await?.into_inner())
        })
    }

    async fn call_encoded(
        &self,
        method: &'static str,
        request: Vec<u8>,
        timeout: Duration,
    ) -> Result<Bytes, RpcError> {
        let exchange = async {
            let mut messages = self.start(method, request).await?;
            let response =
                messages.try_next().await?.ok_or_else(|| Status::internal("missing response message"))?;
            // The status follows the message.
            messages.trailers().await?;
            Ok(response)
        };
        match tokio::time::timeout(timeout, exchange).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(status)) => Err(RpcError::new(&status)),
            Err(_) => Err(RpcError {
                code: Code::DeadlineExceeded,
                message: "context deadline exceeded".to_owned(),
            }),
        }
    }
}

/// Decodes a message.
///
/// # Errors
/// `Internal`: the bytes are not a message of this type.
pub fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, RpcError> {
    M::decode(bytes).map_err(|error| RpcError { code: Code::Internal, message: error.to_string() })
}

fn endpoint() -> Endpoint {
    Endpoint::from_static("http://localhost")
}

fn connect_lazily(socket: &Path) -> Channel {
    let socket = socket.to_owned();
    endpoint().connect_with_connector_lazy(service_fn(move |_: Uri| {
        let socket = socket.clone();
        async move {
            let named =
                |e: io::Error| io::Error::new(e.kind(), format!("dial unix {}: {e}", socket.display()));
            connect(&socket).await.map(TokioIo::new).map_err(named)
        }
    }))
}

async fn connect(socket: &Path) -> io::Result<UnixStream> {
    let Some(name) = socket.to_str().and_then(|name| name.strip_prefix('@')) else {
        return UnixStream::connect(SocketPath::new(socket)?.as_path()).await;
    };
    let address = SocketAddr::from_abstract_name(name)?;
    // Connecting to an abstract socket of this machine does not block.
    let stream = std::os::unix::net::UnixStream::connect_addr(&address)?;
    stream.set_nonblocking(true)?;
    UnixStream::from_std(stream)
}

#[cfg(test)]
mod tests {
    use tokio::net::UnixListener;

    use super::*;

    #[derive(Clone, PartialEq, Message)]
    struct Nothing {}

    async fn error(client: &Client, timeout: Duration) -> RpcError {
        client.call::<Nothing, Nothing>("/a.B/C", Nothing {}, timeout).await.unwrap_err()
    }

    #[tokio::test]
    async fn errors_name_the_cause() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("plugin.sock");
        let client = Client::new(&path);
        let missing = error(&client, Duration::from_secs(30)).await;
        assert_eq!(missing.code, Code::Unavailable);
        assert!(missing.message.contains("plugin.sock: No such file"), "{missing}");
        let listener = UnixListener::bind(&path).unwrap();
        let late = error(&client, Duration::from_millis(50)).await;
        assert_eq!(late.to_string(), "rpc error: code = DeadlineExceeded desc = context deadline exceeded");
        drop(listener);
    }
}
