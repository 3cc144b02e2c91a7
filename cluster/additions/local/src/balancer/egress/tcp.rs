//! Relays one TCP connection of a pod.

use std::io;
use std::net::SocketAddrV4;
use std::time::Duration;

use rustix::net::sockopt::{set_socket_keepalive, set_socket_linger};
use tokio::net::TcpStream;

use super::packet::{Packet, Unreachable};
use super::{Relay, web};

/// Time for the rest of the handshake. The client may have given up while its SYN was held.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(10);

/// Connects to `target`, lets the client in, and relays until both sides have closed.
pub async fn relay(relay: &Relay, syn: Packet, target: SocketAddrV4) {
    if let Err(error) = connect_and_relay(relay, &syn, target).await {
        tracing::debug!(%target, "egress: {error:#}");
    }
}

async fn connect_and_relay(relay: &Relay, syn: &Packet, target: SocketAddrV4) -> anyhow::Result<()> {
    if web::may_use_proxy(&relay.outbound, target) {
        return web::relay(&relay.outbound, accept(relay, syn).await?, target).await;
    }
    // A program of the host may listen only on the loopback address of IPv6.
    let host = if target.ip().is_loopback() { "localhost".to_owned() } else { target.ip().to_string() };
    let mut server = match https::dial::connect(&host, target.port()).await {
        Ok(server) => server,
        // The client's own time limit applies.
        Err(error) if error.kind() == io::ErrorKind::TimedOut => return Ok(()),
        Err(error) => {
            let reason =
                if target.ip().is_loopback() { Unreachable::Port } else { Unreachable::from_error(&error) };
            relay.link.refuse(syn, reason);
            return Ok(());
        }
    };
    let mut client = accept(relay, syn).await?;
    if let Err(error) = tokio::io::copy_bidirectional(&mut client, &mut server).await {
        // The other side must not take a broken connection for the end of the data.
        for stream in [&client, &server] {
            set_socket_linger(stream, Some(Duration::ZERO))?;
        }
        return Err(error.into());
    }
    Ok(())
}

/// Completes the client's handshake, with a listener for this one connection.
async fn accept(relay: &Relay, syn: &Packet) -> io::Result<TcpStream> {
    let listener = relay.namespace.listen((relay.link.address, 0).into()).await?;
    relay.link.admit(syn, listener.local_addr()?.port())?;
    let (client, _) = tokio::time::timeout(ACCEPT_TIMEOUT, listener.accept()).await??;
    client.set_nodelay(true)?;
    set_socket_keepalive(&client, true)?;
    Ok(client)
}
