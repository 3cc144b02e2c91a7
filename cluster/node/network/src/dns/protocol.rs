//! Communication between the agent and the DNS process. Both are the same program, except in the handover of the sockets.
//!
//! The standard input of the process is a Unix socket. The agent sends the descriptors of the [`Sockets`] and of a socket for
//! metrics, then one [`Update`] per line, as JSON. The process sends one byte for each [`Update::Ping`].

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketFlags, SocketType, sockopt,
};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::net::UnixStream;

use super::entry::Entry;
use super::zone::ZoneConfig;

/// Unix socket in the state directory. The process that answers queries sends its [`Sockets`] on each connection. Every later
/// release must understand that.
pub const HANDOVER_SOCKET: &str = "dns.sock";
/// File in the state directory with the address of the cluster DNS. A process without an agent runs while it exists.
pub const ADDRESS_FILE: &str = "dns-address";
const MAX_DESCRIPTORS: usize = 3;
const LISTEN_BACKLOG: i32 = 1024;

/// Data of the ConfigMap with the Corefile.
pub type CorefileData = BTreeMap<String, String>;

/// First line that the process receives.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    pub zone: ZoneConfig,
    /// Name servers of the node.
    pub upstream: Vec<SocketAddr>,
    pub corefile: CorefileData,
}

#[derive(Serialize, Deserialize)]
pub enum Update {
    Corefile(CorefileData),
    /// New name servers of the node.
    Upstream(Vec<SocketAddr>),
    /// `None` removes the Service.
    Service {
        namespace: String,
        name: String,
        entry: Option<Entry>,
    },
    /// Network namespaces of all DNS pods of the node.
    Pods(Vec<PathBuf>),
    /// All Services were sent.
    Loaded,
    /// Starts to answer queries, and stops the previous process.
    Serve,
    Ping,
}

/// The sockets of the cluster DNS. They pass from one process to the next, and queue queries in between.
pub struct Sockets {
    pub udp: UdpSocket,
    pub tcp: TcpListener,
}

impl Sockets {
    /// An interface must have the address already.
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        let udp = tokio::net::UdpSocket::bind(address).await?.into_std()?;
        Ok(Self { udp, tcp: tokio::net::TcpListener::bind(address).await?.into_std()? })
    }

    /// Binds beside the sockets of the previous process. The newest UDP socket gets all queries.
    pub fn bind_shared(address: SocketAddr) -> io::Result<Self> {
        let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
        let bind = |kind| {
            let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
            let socket = rustix::net::socket_with(family, kind, flags, None)?;
            sockopt::set_socket_reuseaddr(&socket, true)?;
            sockopt::set_socket_reuseport(&socket, kind == SocketType::STREAM)?;
            rustix::net::bind(&socket, &address).map(|()| socket)
        };
        let tcp = bind(SocketType::STREAM)?;
        rustix::net::listen(&tcp, LISTEN_BACKLOG)?;
        Ok(Self { udp: bind(SocketType::DGRAM)?.into(), tcp: tcp.into() })
    }
}

/// The running DNS process of a state directory.
pub struct RunningProcess {
    connection: UnixStream,
    pidfd: AsyncFd<OwnedFd>,
}

impl RunningProcess {
    /// Finds the process, even if it is frozen.
    pub async fn find(state_dir: &Path) -> io::Result<Option<Self>> {
        let found = async {
            // The path of a socket has at most 107 bytes.
            let dir = File::open(state_dir)?;
            let path = format!("/proc/self/fd/{}/{HANDOVER_SOCKET}", dir.as_raw_fd());
            let connection = UnixStream::connect(path).await?;
            let pid = connection.peer_cred()?.pid().and_then(Pid::from_raw);
            let pid = pid.ok_or_else(|| io::Error::other("the DNS process is in another PID namespace"))?;
            // SAFETY: an owned descriptor always returns itself, and lives as long as the registration.
            let pidfd = unsafe { AsyncFd::register(pidfd_open(pid, PidfdFlags::empty())?) }?;
            io::Result::Ok(Self { connection, pidfd })
        };
        match found.await {
            Err(error)
                if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ECONNREFUSED | libc::ESRCH)) =>
            {
                Ok(None)
            }
            found => found.map(Some),
        }
    }

    pub async fn receive_sockets(&self) -> io::Result<Sockets> {
        let [udp, tcp] = receive_descriptors(&self.connection).await?;
        Ok(Sockets { udp: udp.into(), tcp: tcp.into() })
    }

    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        match pidfd_send_signal(self.pidfd.get_ref(), signal) {
            Err(rustix::io::Errno::SRCH) => Ok(()),
            sent => Ok(sent?),
        }
    }

    pub async fn exited(&self) -> io::Result<()> {
        self.pidfd.readable().await.map(drop)
    }

    /// Returns when the process has closed its sockets.
    pub async fn kill(&self) -> io::Result<()> {
        self.signal(Signal::KILL)?;
        self.exited().await
    }
}

/// Sends one byte with descriptors.
pub async fn send_descriptors(stream: &UnixStream, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
    let send = || {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        assert!(control.push(SendAncillaryMessage::ScmRights(descriptors)), "too many descriptors");
        Ok(rustix::net::sendmsg(stream.as_fd(), &[IoSlice::new(&[0])], &mut control, SendFlags::NOSIGNAL)?)
    };
    stream.async_io(Interest::WRITABLE, send).await.map(drop)
}

pub async fn receive_descriptors<const N: usize>(stream: &UnixStream) -> io::Result<[OwnedFd; N]> {
    let receive = || {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        rustix::net::recvmsg(
            stream.as_fd(),
            &mut [IoSliceMut::new(&mut [0])],
            &mut control,
            RecvFlags::CMSG_CLOEXEC,
        )?;
        Ok(match control.drain().next() {
            Some(RecvAncillaryMessage::ScmRights(descriptors)) => descriptors.collect(),
            _ => Vec::new(),
        })
    };
    let descriptors: Vec<OwnedFd> = stream.async_io(Interest::READABLE, receive).await?;
    descriptors
        .try_into()
        .map_err(|_| io::Error::other("the connection has ended without the sockets of the cluster DNS"))
}
