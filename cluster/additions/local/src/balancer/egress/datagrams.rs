//! Relays the UDP flows and the pings of pods.

use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use rustix::net::{AddressFamily, SocketFlags, SocketType, ipproto, socket_with};
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::mpsc;

use super::Relay;
use super::packet::{BYTES_MAX, ECHO_REPLY, Message, Packet, Payload, Unreachable};

/// Datagrams of one flow that wait to be sent.
pub const QUEUE_LENGTH: usize = 128;
/// Lifetime of a silent flow, as in the kernel's connection tracking. That of DNS is short, because each query has its own.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
const DNS_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const PING_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the answer to a ping for the relay's own address.
pub fn own_answer(relay: &Relay, packet: &Packet) -> Option<Message> {
    let is_own = packet.payload == Payload::Ping && *packet.ends.server.ip() == relay.link.address;
    is_own.then(|| packet.echo_reply())
}

/// Relays the flow that begins with `first`, until it is idle or fails. The next datagram then begins a new one, which
/// has the host's current address.
pub async fn relay_udp(relay: &Relay, first: Packet, target: SocketAddrV4, further: mpsc::Receiver<Packet>) {
    if let Err(error) = exchange(relay, &first, target, further).await {
        relay.link.refuse(&first, Unreachable::from_error(&error));
    }
}

async fn exchange(
    relay: &Relay,
    first: &Packet,
    target: SocketAddrV4,
    mut further: mpsc::Receiver<Packet>,
) -> io::Result<()> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
    socket.connect(target).await?;
    socket.send(first.data()).await?;
    let idle_timeout = if target.port() == 53 { DNS_IDLE_TIMEOUT } else { IDLE_TIMEOUT };
    loop {
        tokio::select! {
            packet = further.recv() => match packet {
                Some(packet) => drop(socket.send(packet.data()).await?),
                None => return Ok(()),
            },
            ready = socket.ready(Interest::READABLE | Interest::ERROR) => {
                if ready?.is_error() {
                    return socket.take_error()?.map_or(Ok(()), Err);
                }
                // An idle flow has no buffer.
                let mut data = Vec::with_capacity(BYTES_MAX);
                match socket.try_recv_buf(&mut data) {
                    Ok(_) => relay.link.send(&first.udp_reply(&data)),
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    Err(error) => return Err(error),
                }
                // A server that floods its client must not occupy a thread.
                tokio::task::yield_now().await;
            }
            () = tokio::time::sleep(idle_timeout) => return Ok(()),
        }
    }
}

/// Sends a ping from the host, and answers the pod if the destination does.
pub async fn relay_ping(relay: &Relay, request: Packet) {
    match tokio::time::timeout(PING_TIMEOUT, ping(&request)).await {
        Ok(Ok(())) => relay.link.send(&request.echo_reply()),
        Ok(Err(error)) if error.kind() == io::ErrorKind::PermissionDenied => {
            tracing::info!("egress: ping needs a group of the user in net.ipv4.ping_group_range");
        }
        Ok(Err(error)) => relay.link.refuse(&request, Unreachable::from_error(&error)),
        Err(_) => {}
    }
}

async fn ping(request: &Packet) -> io::Result<()> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let open = |kind| socket_with(AddressFamily::INET, kind, flags, Some(ipproto::ICMP));
    // Some machines allow ICMP sockets to no group, and raw sockets only to root. A raw socket receives the IP header, too.
    let (socket, is_raw) = match open(SocketType::DGRAM) {
        Ok(socket) => (socket, false),
        Err(_) => (open(SocketType::RAW)?, true),
    };
    let socket = UdpSocket::from_std(socket.into())?;
    socket.connect(request.ends.server).await?;
    socket.send(request.body()).await?;
    let mut buffer = vec![0_u8; request.body().len() + 60];
    loop {
        let length = socket.recv(&mut buffer).await?;
        let start = if is_raw { usize::from(buffer[0] & 0xf) * 4 } else { 0 };
        let answer = buffer.get(start..length).unwrap_or_default();
        // The kernel replaces the identifier, so only the sequence number and the data are compared.
        if answer.first() == Some(&ECHO_REPLY) && answer.get(6..) == request.body().get(6..) {
            return Ok(());
        }
    }
}
