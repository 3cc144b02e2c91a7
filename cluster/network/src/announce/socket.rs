//! A packet socket for one EtherType on one interface (`man 7 packet`). The kernel adds and removes Ethernet headers.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};

use tokio::io::unix::AsyncFd;

use super::frames::{Mac, Payload};

const ADDRESS_LEN: libc::socklen_t = size_of::<libc::sockaddr_ll>() as libc::socklen_t;

pub struct PacketSocket {
    fd: AsyncFd<OwnedFd>,
    interface: u32,
    ethertype: u16,
}

impl PacketSocket {
    /// Opens a socket on the interface with this index, in the current network namespace.
    pub fn open(interface: u32, ethertype: u16) -> io::Result<Self> {
        // Without a protocol it receives nothing until it is bound.
        // SAFETY: the call has no pointers.
        let fd = unsafe {
            libc::socket(libc::AF_PACKET, libc::SOCK_DGRAM | libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC, 0)
        };
        check(fd as isize)?;
        // SAFETY: nothing else owns the new descriptor, and it stays open until the socket is dropped.
        let socket =
            Self { fd: unsafe { AsyncFd::register(OwnedFd::from_raw_fd(fd)) }?, interface, ethertype };
        let address = socket.address([0; 6]);
        // SAFETY: the address has the given length and outlives the call.
        check(unsafe { libc::bind(fd, (&raw const address).cast(), ADDRESS_LEN) } as isize)?;
        Ok(socket)
    }

    /// Sends a frame without waiting for room in the send buffer.
    pub fn send(&self, to: Mac, payload: &[u8]) -> io::Result<()> {
        let (fd, address) = (self.fd.as_raw_fd(), self.address(to));
        // SAFETY: the payload and the address have the given lengths and outlive the call.
        let sent = unsafe {
            libc::sendto(
                fd,
                payload.as_ptr().cast(),
                payload.len(),
                0,
                (&raw const address).cast(),
                ADDRESS_LEN,
            )
        };
        check(sent).map(drop)
    }

    /// Returns the source and payload of the next frame; `None` if it is invalid or for another machine.
    pub async fn receive(&self) -> io::Result<Option<(Mac, Payload)>> {
        self.fd.async_io(tokio::io::Interest::READABLE, |_| self.try_receive()).await
    }

    /// Like [`Self::receive`], but fails with `WouldBlock` instead of waiting.
    pub fn try_receive(&self) -> io::Result<Option<(Mac, Payload)>> {
        let (mut buffer, mut from, mut from_len) = ([0u8; 1500], self.address([0; 6]), ADDRESS_LEN);
        let (fd, bytes) = (self.fd.as_raw_fd(), buffer.as_mut_ptr().cast());
        // SAFETY: the buffer and the address have the given lengths and outlive the call.
        let len = check(unsafe {
            libc::recvfrom(fd, bytes, buffer.len(), 0, (&raw mut from).cast(), &raw mut from_len)
        })?;
        // Frames of a VLAN interface also reach the sockets of its parent.
        let is_for_us = matches!(from.sll_pkttype, libc::PACKET_HOST | libc::PACKET_BROADCAST)
            && from.sll_ifindex == self.interface as libc::c_int;
        let [source @ .., _, _] = from.sll_addr;
        Ok(Payload::decode(self.ethertype, &buffer[..len])
            .filter(|_| is_for_us)
            .map(|payload| (source, payload)))
    }

    fn address(&self, [a, b, c, d, e, f]: Mac) -> libc::sockaddr_ll {
        libc::sockaddr_ll {
            sll_family: libc::AF_PACKET as u16,
            sll_protocol: self.ethertype.to_be(),
            sll_ifindex: self.interface as libc::c_int,
            sll_hatype: 0,
            sll_pkttype: 0,
            sll_halen: 6,
            sll_addr: [a, b, c, d, e, f, 0, 0],
        }
    }
}

fn check(result: isize) -> io::Result<usize> {
    usize::try_from(result).map_err(|_| io::Error::last_os_error())
}
