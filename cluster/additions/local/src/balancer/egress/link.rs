//! The relay's sockets in its network namespace: one receives the packets of the nodes (packet(7)), one sends (raw(7)).

use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, ipproto, socket_with};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::packet::{Message, Packet, TCP, Unreachable};
use host::netns;

const RECEIVE_BUFFER_BYTES: usize = 4 << 20;
/// Settings of the namespace, below `/proc/sys/net/ipv4`. It inherits forwarding from the host. Each closed connection
/// keeps a port for a minute, so their number must stay below that of the ports.
const SETTINGS: [(&str, &str); 2] = [("ip_forward", "0"), ("tcp_max_tw_buckets", "4096")];

pub struct Link {
    /// The relay's own address.
    pub address: Ipv4Addr,
    arriving: AsyncFd<OwnedFd>,
    /// The lock keeps a mark together with its packet.
    leaving: Mutex<OwnedFd>,
}

impl Link {
    /// Prepares the namespace at `path`, in which `interface` has `address`.
    pub fn open(path: &Path, interface: &'static str, address: Ipv4Addr) -> Result<Link> {
        let (arriving, leaving) = netns::run_in(path, move || {
            for (name, value) in SETTINGS {
                std::fs::write(format!("/proc/sys/net/ipv4/{name}"), value)
                    .with_context(|| format!("set {name}"))?;
            }
            network::kernel::nat::redirect_marked(interface, address).context("add the rules of nftables")?;
            let leaving = socket_with(AddressFamily::INET, SocketType::RAW, flags(), Some(ipproto::RAW))?;
            Ok((packet_socket(interface).context("open a packet socket (CONFIG_PACKET)")?, leaving))
        })?;
        // SAFETY: an owned descriptor always returns itself, and lives as long as the registration.
        let arriving = unsafe { AsyncFd::register(arriving) }.map_err(io::Error::from)?;
        Ok(Link { address, arriving, leaving: Mutex::new(leaving) })
    }

    /// Receives the next packet, and returns its length. Of a TCP connection, only the SYN arrives.
    pub async fn receive(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let receive = |socket: &OwnedFd| Ok(rustix::net::recv(socket, &mut *buffer, RecvFlags::empty())?.0);
        self.arriving.async_io(Interest::READABLE, receive).await
    }

    /// Sends a message to a node. A failure loses it, as on any network.
    pub fn send(&self, message: &Message) {
        for fragment in message.fragments(rand::random()) {
            if let Err(error) = self.send_marked(&fragment, message.to, 0) {
                return tracing::debug!(%error, "packet for a node not sent");
            }
        }
    }

    /// Answers a packet with an ICMP error.
    pub fn refuse(&self, packet: &Packet, reason: Unreachable) {
        self.send(&packet.unreachable(self.address, reason));
    }

    /// Passes a SYN on to the listener on `port` of the relay's address. The rest of its connection follows by itself.
    pub fn admit(&self, syn: &Packet, port: u16) -> io::Result<()> {
        self.send_marked(
            &syn.with_tcp_checksum(),
            *syn.ends.server.ip(),
            network::kernel::nat::mark_for_port(port),
        )
    }

    fn send_marked(&self, packet: &[u8], to: Ipv4Addr, mark: u32) -> io::Result<()> {
        let socket = self.leaving.lock().unwrap_or_else(PoisonError::into_inner);
        set_option(&socket, libc::SOL_SOCKET, libc::SO_MARK, &mark)?;
        Ok(rustix::net::sendto(&*socket, packet, SendFlags::empty(), &SocketAddrV4::new(to, 0)).map(drop)?)
    }
}

fn flags() -> SocketFlags {
    SocketFlags::CLOEXEC | SocketFlags::NONBLOCK
}

fn packet_socket(interface: &str) -> io::Result<OwnedFd> {
    // Without a protocol it receives nothing until it is bound.
    let socket = socket_with(AddressFamily::PACKET, SocketType::DGRAM, flags(), None)?;
    let mut steps = filter();
    let program = libc::sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
    set_option(&socket, libc::SOL_SOCKET, libc::SO_ATTACH_FILTER, &program)?;
    rustix::net::sockopt::set_socket_recv_buffer_size(&socket, RECEIVE_BUFFER_BYTES)?;
    let address = libc::sockaddr_ll {
        sll_family: libc::AF_PACKET as u16,
        sll_protocol: (libc::ETH_P_IP as u16).to_be(),
        sll_ifindex: rustix::net::netdevice::name_to_index(&socket, interface)? as i32,
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 0,
        sll_addr: [0; 8],
    };
    // SAFETY: the address has the given length and outlives the call.
    check(unsafe {
        libc::bind(socket.as_raw_fd(), (&raw const address).cast(), size_of_val(&address) as u32)
    })?;
    // Only a member of a fanout group can ask the kernel to reassemble fragments.
    let flags = libc::PACKET_FANOUT_FLAG_DEFRAG | libc::PACKET_FANOUT_FLAG_UNIQUEID;
    set_option(&socket, libc::SOL_PACKET, libc::PACKET_FANOUT, &(flags << 16))?;
    Ok(socket)
}

/// Returns a classic BPF program that passes the packets for this interface, except those of TCP that are no SYN.
fn filter() -> [libc::sock_filter; 10] {
    use libc::{
        BPF_ABS, BPF_ALU, BPF_AND, BPF_B, BPF_IND, BPF_JEQ, BPF_JMP, BPF_LD, BPF_LDX, BPF_MSH, BPF_RET,
    };
    const SYN: u32 = 0x02;
    const FIN_SYN_RST_ACK: u32 = 0x17;
    let step = |code: u32, k: u32| libc::sock_filter { code: code as u16, jt: 0, jf: 0, k };
    let skip_by = |value: u32, jt, jf| libc::sock_filter { jt, jf, ..step(BPF_JMP | BPF_JEQ, value) };
    [
        step(BPF_LD | BPF_B | BPF_ABS, (libc::SKF_AD_OFF + libc::SKF_AD_PKTTYPE) as u32),
        skip_by(libc::PACKET_HOST.into(), 0, 7),
        step(BPF_LD | BPF_B | BPF_ABS, 9),
        skip_by(TCP.into(), 0, 4),
        step(BPF_LDX | BPF_B | BPF_MSH, 0),
        step(BPF_LD | BPF_B | BPF_IND, 13),
        step(BPF_ALU | BPF_AND, FIN_SYN_RST_ACK),
        skip_by(SYN, 0, 1),
        step(BPF_RET, u32::MAX),
        step(BPF_RET, 0),
    ]
}

fn set_option<T>(socket: &OwnedFd, level: i32, name: i32, value: &T) -> io::Result<()> {
    let value = std::ptr::from_ref(value).cast();
    // SAFETY: the value has the given length and outlives the call.
    check(unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, value, size_of::<T>() as u32) })
}

fn check(result: i32) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
