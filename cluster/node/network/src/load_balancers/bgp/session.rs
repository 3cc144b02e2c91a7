//! The BGP session with one peer.
//!
//! A session that is dropped closes its connection without a NOTIFICATION. For the peer that is a graceful restart: it keeps
//! the routes while the agent restarts, and the node's kernel forwards meanwhile.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::os::fd::AsRawFd;
use std::time::Duration;

use prometheus::IntGauge;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use super::message::{self, Message, Notification, Open, Speaker};
use crate::addresses::family::Address;
use crate::pod_network::bgp_config::{BgpPassword, BgpPeer};

/// Timeout for the connection, for each message before the session is established, and for each write.
const TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
enum SessionError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("no connection after {} s: check the route, the firewall and the password", TIMEOUT.as_secs())]
    NoConnection,
    #[error("the peer closed the connection")]
    Closed,
    #[error("the peer reports: {0}")]
    Received(Notification),
    /// The peer gets the notification.
    #[error("{1}")]
    Refused(Notification, String),
}

impl From<Notification> for SessionError {
    fn from(notification: Notification) -> Self {
        SessionError::Refused(notification, notification.to_string())
    }
}

/// Announces this node's addresses to one peer.
pub struct Session {
    pub speaker: Speaker,
    pub peer: BgpPeer,
    pub password: Option<BgpPassword>,
    /// Addresses of all families. The peer gets those of its own.
    pub addresses: watch::Receiver<BTreeSet<IpAddr>>,
    pub up: IntGauge,
    pub announced: IntGauge,
}

impl Session {
    /// Runs until it is dropped, and connects again after each error.
    pub async fn run(mut self) {
        let mut last_error = String::new();
        loop {
            let Err(error) = self.run_connection().await;
            if self.up.get() == 1 || error.to_string() != last_error {
                tracing::warn!(peer = %self.peer.address, %error, "BGP session down, retrying");
                last_error = error.to_string();
            }
            self.up.set(0);
            self.announced.set(0);
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    async fn run_connection(&mut self) -> Result<Infallible, SessionError> {
        let address = self.peer.address;
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        if let Some(password) = &self.password {
            set_password(&socket, address.ip(), password)?;
        }
        let stream =
            timeout(TIMEOUT, socket.connect(address)).await.or(Err(SessionError::NoConnection))??;
        stream.set_nodelay(true)?;
        let mut connection = Connection { stream, buffer: Vec::new() };
        let Err(error) = async {
            let open = self.establish(&mut connection).await?;
            self.announce(&mut connection, &open).await
        }
        .await;
        if let SessionError::Refused(notification, _) = &error {
            // The connection ends either way.
            let _ = connection.send(&notification.encode()).await;
        }
        Err(error)
    }

    /// Exchanges OPEN and KEEPALIVE. Returns the parameters of the peer.
    async fn establish(&self, connection: &mut Connection) -> Result<Open, SessionError> {
        connection.send(&self.speaker.open(self.peer.address.ip().family())).await?;
        let Some(open) = connection.receive(Some(Instant::now() + TIMEOUT)).await? else {
            return Err(Notification::UNEXPECTED_MESSAGE.into());
        };
        check(&open, &self.peer, self.speaker.asn)?;
        connection.send(&message::keepalive()).await?;
        match connection.receive(Some(Instant::now() + TIMEOUT)).await? {
            None => Ok(open),
            Some(_) => Err(Notification::UNEXPECTED_MESSAGE.into()),
        }
    }

    async fn announce(
        &mut self,
        connection: &mut Connection,
        open: &Open,
    ) -> Result<Infallible, SessionError> {
        // A hold time of 0 disables the timers.
        let seconds = open.hold_seconds.min(self.speaker.hold_seconds);
        let hold_time = (seconds > 0).then(|| Duration::from_secs(seconds.into()));
        let next_expiry = || hold_time.map(|time| Instant::now() + time);
        let mut keepalives = tokio::time::interval(hold_time.unwrap_or(TIMEOUT) / 3);
        keepalives.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let next_hop = connection.stream.local_addr()?.ip();
        let mut announced = BTreeSet::new();
        let first = self.updates(open, next_hop, &mut announced);
        connection.send(&[first, message::end_of_routes(next_hop.family())].concat()).await?;
        self.up.set(1);
        tracing::info!(peer = %self.peer.address, asn = open.asn, hold_seconds = seconds, "BGP session established");
        let mut expiry = next_expiry();
        loop {
            let messages = tokio::select! {
                received = connection.receive(expiry) => match received? {
                    Some(_) => return Err(Notification::UNEXPECTED_MESSAGE.into()),
                    None => {
                        expiry = next_expiry();
                        continue;
                    }
                },
                _ = keepalives.tick(), if hold_time.is_some() => message::keepalive(),
                Ok(()) = self.addresses.changed() => self.updates(open, next_hop, &mut announced),
            };
            connection.send(&messages).await?;
        }
    }

    /// Returns the messages that change `announced` to the current addresses.
    fn updates(&mut self, open: &Open, next_hop: IpAddr, announced: &mut BTreeSet<IpAddr>) -> Vec<u8> {
        let family = next_hop.family();
        let current: BTreeSet<IpAddr> =
            self.addresses.borrow_and_update().iter().copied().filter(|ip| ip.family() == family).collect();
        let added: Vec<IpAddr> = current.difference(announced).copied().collect();
        let removed: Vec<IpAddr> = announced.difference(&current).copied().collect();
        self.announced.set(current.len() as i64);
        *announced = current;
        [self.speaker.announce(open, next_hop, &added), message::withdraw(family, &removed)].concat()
    }
}

/// Checks that the parameters of a peer fit the configuration. `asn`: that of this node.
fn check(open: &Open, peer: &BgpPeer, asn: u32) -> Result<(), SessionError> {
    let family = peer.address.ip().family();
    let (notification, reason) = if open.asn != peer.asn {
        (
            Notification::BAD_PEER_AS,
            format!("the peer has AS {}, not {}: check --bgp-peer", open.asn, peer.asn),
        )
    } else if matches!(open.hold_seconds, 1 | 2) {
        (Notification::UNACCEPTABLE_HOLD_TIME, "the hold time of the peer is below 3 s".to_owned())
    } else if !open.families.contains(&family) {
        (
            Notification::UNSUPPORTED_CAPABILITY,
            format!("the peer accepts no {} unicast routes", family.name()),
        )
    } else if !open.has_four_byte_asn && asn > u16::MAX.into() {
        (Notification::UNSUPPORTED_CAPABILITY, "the peer needs a --bgp-asn below 65536".to_owned())
    } else {
        return Ok(());
    };
    Err(SessionError::Refused(notification, reason))
}

struct Connection {
    stream: TcpStream,
    /// Received bytes of incomplete messages.
    buffer: Vec<u8>,
}

impl Connection {
    async fn send(&mut self, messages: &[u8]) -> io::Result<()> {
        timeout(TIMEOUT, self.stream.write_all(messages)).await?
    }

    /// Waits for the next message: an OPEN, or `None` for one that only resets the hold timer. Safe to cancel.
    async fn receive(&mut self, expiry: Option<Instant>) -> Result<Option<Open>, SessionError> {
        loop {
            match message::take(&mut self.buffer)? {
                Some(Message::Open(open)) => return Ok(Some(open)),
                Some(Message::Keepalive) => return Ok(None),
                Some(Message::Notification(error)) => return Err(SessionError::Received(error)),
                None => {}
            }
            let read = self.stream.read_buf(&mut self.buffer);
            let len = match expiry {
                Some(at) => timeout_at(at, read).await.or(Err(Notification::HOLD_TIMER_EXPIRED))??,
                None => read.await?,
            };
            if len == 0 {
                return Err(SessionError::Closed);
            }
        }
    }
}

/// Makes the kernel sign and verify the segments to and from `peer`.
fn set_password(socket: &TcpSocket, peer: IpAddr, password: &BgpPassword) -> io::Result<()> {
    // `struct tcp_md5sig`: a socket address of 128 bytes, flags, prefix length, key length, interface, key.
    let key = password.as_bytes();
    let mut option = crate::kernel::socket_address((peer, 0).into());
    option.resize(130, 0);
    option.extend((key.len() as u16).to_ne_bytes());
    option.extend([0; 4]);
    option.extend(key);
    option.resize(136 + BgpPassword::MAX_LEN, 0);
    let value = option.as_ptr().cast();
    let len = option.len() as libc::socklen_t;
    // SAFETY: the descriptor is open, and the value outlives the call.
    match unsafe { libc::setsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_MD5SIG, value, len) } {
        0 => Ok(()),
        _ => {
            Err(io::Error::other(format!("cannot set the TCP MD5 password: {}", io::Error::last_os_error())))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::addresses::family::Family;

    #[test]
    fn a_peer_that_does_not_fit_is_refused_with_the_reason() {
        let peer = "64500@192.0.2.1".parse().unwrap();
        let open =
            || Open { asn: 64500, hold_seconds: 0, has_four_byte_asn: false, families: vec![Family::V4] };
        assert!(check(&open(), &peer, 64512).is_ok());
        for (open, asn, expected) in [
            (Open { asn: 64501, ..open() }, 64512, "has AS 64501, not 64500"),
            (Open { hold_seconds: 2, ..open() }, 64512, "hold time"),
            (Open { families: vec![Family::V6], ..open() }, 64512, "no IPv4 unicast"),
            (open(), 65536, "below 65536"),
        ] {
            let error = check(&open, &peer, asn).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
