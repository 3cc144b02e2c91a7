//! Opens sockets in another network namespace for tasks in this one.
//!
//! A socket belongs to the namespace of the thread that opened it. One thread runs in the other namespace and opens
//! sockets on request; the async runtime of this namespace then uses them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsFd;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{mpsc, oneshot};

/// Timeout of one connection attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1000);

enum Request {
    Connect(SocketAddr, oneshot::Sender<std::io::Result<std::net::TcpStream>>),
    ConnectUdp(SocketAddr, oneshot::Sender<std::io::Result<std::net::UdpSocket>>),
    Listen(SocketAddr, oneshot::Sender<std::io::Result<std::net::TcpListener>>),
}

/// Handle to the thread in the other namespace.
pub struct Namespace {
    requests: mpsc::UnboundedSender<Request>,
}

impl Namespace {
    /// Starts the thread in the namespace pinned at `path`; without one, in the caller's.
    pub fn enter(path: Option<&Path>) -> Result<Namespace> {
        let open =
            |path: &Path| std::fs::File::open(path).with_context(|| format!("open {}", path.display()));
        let namespace = path.map(open).transpose()?;
        let (requests, mut receiver) = mpsc::unbounded_channel();
        let (started, result) = std::sync::mpsc::channel();
        std::thread::Builder::new().name("namespace".into()).spawn(move || {
            let entered = namespace.map_or(Ok(()), |file| host::netns::enter(file.as_fd()));
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            match entered.and(runtime) {
                Ok(runtime) => {
                    // The receiver waits below. Without it the process is ending.
                    let _ = started.send(Ok(()));
                    runtime.block_on(serve(&mut receiver));
                }
                Err(error) => {
                    let _ = started.send(Err(error));
                }
            }
        })?;
        result.recv().context("the thread in the namespace ended")?.context("enter the namespace")?;
        Ok(Namespace { requests })
    }

    pub async fn connect(&self, address: SocketAddr) -> std::io::Result<TcpStream> {
        TcpStream::from_std(self.request(|reply| Request::Connect(address, reply)).await?)
    }

    pub async fn connect_udp(&self, address: SocketAddr) -> std::io::Result<UdpSocket> {
        UdpSocket::from_std(self.request(|reply| Request::ConnectUdp(address, reply)).await?)
    }

    pub async fn listen(&self, address: SocketAddr) -> std::io::Result<TcpListener> {
        TcpListener::from_std(self.request(|reply| Request::Listen(address, reply)).await?)
    }

    async fn request<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<std::io::Result<T>>) -> Request,
    ) -> std::io::Result<T> {
        let ended = || std::io::Error::other("the thread in the namespace ended");
        let (reply, response) = oneshot::channel();
        self.requests.send(request(reply)).map_err(|_| ended())?;
        response.await.map_err(|_| ended())?
    }
}

async fn serve(requests: &mut mpsc::UnboundedReceiver<Request>) {
    while let Some(request) = requests.recv().await {
        // If the caller no longer waits for the reply, the result is discarded.
        match request {
            Request::Connect(address, reply) => {
                tokio::spawn(async move {
                    let _ = reply.send(connect(address).await);
                });
            }
            Request::ConnectUdp(address, reply) => {
                let _ = reply.send(connect_udp(address).await);
            }
            Request::Listen(address, reply) => {
                let _ = reply.send(listen(address).await);
            }
        }
    }
}

async fn connect(address: SocketAddr) -> std::io::Result<std::net::TcpStream> {
    let stream = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
    stream.set_nodelay(true)?;
    stream.into_std()
}

async fn connect_udp(address: SocketAddr) -> std::io::Result<std::net::UdpSocket> {
    let any: IpAddr =
        if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(address).await?;
    socket.into_std()
}

async fn listen(address: SocketAddr) -> std::io::Result<std::net::TcpListener> {
    TcpListener::bind(address).await?.into_std()
}
