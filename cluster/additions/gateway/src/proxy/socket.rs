//! Sockets.

use rustix::net::sockopt;
use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::fd::AsFd,
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpSocket, TcpStream, UdpSocket},
};

/// The kernel reduces it to `net.core.somaxconn`.
const BACKLOG: u32 = 65535;
/// Pause after `accept` has failed, as it does when no file descriptor is left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// TCP keep-alive: a peer that has vanished is detected within a minute.
const KEEP_ALIVE_IDLE: Duration = Duration::from_secs(30);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEP_ALIVE_PROBES: u32 = 3;

/// A connection with or without TLS. The type is erased, so that HTTP is compiled once.
pub type Stream = Box<dyn Io>;
pub trait Io: AsyncRead + AsyncWrite + Send + Sync + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Io for T {}

/// Binds to the address or, without one, to all addresses of both families that the kernel has.
fn bind<T>(address: Option<IpAddr>, port: u16, bind: fn(SocketAddr) -> io::Result<T>) -> io::Result<T> {
    match address {
        Some(address) => bind((address, port).into()),
        None => {
            bind((Ipv6Addr::UNSPECIFIED, port).into()).or_else(|_| bind((Ipv4Addr::UNSPECIFIED, port).into()))
        }
    }
}

pub fn listen(address: Option<IpAddr>, port: u16) -> io::Result<TcpListener> {
    bind(address, port, |address| {
        let socket = if address.is_ipv6() { TcpSocket::new_v6() } else { TcpSocket::new_v4() }?;
        socket.set_reuseaddr(true)?;
        // Accepted connections inherit the settings.
        tune(&socket)?;
        socket.bind(address)?;
        socket.listen(BACKLOG)
    })
}

pub fn listen_udp(address: Option<IpAddr>, port: u16) -> io::Result<UdpSocket> {
    bind(address, port, |address| {
        let socket = std::net::UdpSocket::bind(address)?;
        socket.set_nonblocking(true)?;
        UdpSocket::from_std(socket)
    })
}

/// Returns the next connection and the address of its client.
pub async fn accept(listener: &TcpListener) -> (TcpStream, IpAddr) {
    loop {
        match listener.accept().await {
            Ok((stream, client)) => return (stream, client.ip().to_canonical()),
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

pub fn tune(stream: &impl AsFd) -> io::Result<()> {
    sockopt::set_tcp_nodelay(stream, true)?;
    sockopt::set_tcp_keepidle(stream, KEEP_ALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(stream, KEEP_ALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(stream, KEEP_ALIVE_PROBES)?;
    Ok(sockopt::set_socket_keepalive(stream, true)?)
}
