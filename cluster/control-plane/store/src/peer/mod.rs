//! Connections to the other members: framed messages over mutually authenticated connections.
//!
//! `net.rs` is the network behind a trait (implemented by TCP with mutual TLS); `connections.rs` the open
//! connections with the certificates of their peers; `frame.rs` the frames; `wire.rs` and
//! `raft_messages.rs` the messages;
//! `introduction.rs` their introductions; `address_book.rs` addresses and identities of the
//! peers; `known_peers.rs` stores the latter; `link.rs` one outgoing connection with automatic
//! reconnection; `peers.rs` all of them; `raft_network.rs` implements openraft's network with them,
//! `commit_delay.rs` reduces its messages. [`crate::peer_server`] handles the requests of peers.
//!
//! Members use one version of the protocol. A peer is refused if it uses another version (the error has both
//! versions), if it was removed and has not learned of it yet, or if its data directory is in an older state than
//! at an earlier handshake.
//!
//! Two members have up to three connections in each direction, so that a large log batch or a snapshot never
//! delays a heartbeat.

mod address_book;
pub(crate) mod broadcast;
mod commit_delay;
mod connections;
pub(crate) mod frame;
#[cfg(test)]
mod golden_bytes;
mod introduction;
pub(crate) mod known_peers;
mod link;
mod net;
mod peers;
pub(crate) mod raft_messages;
mod raft_network;
pub(crate) mod wire;

pub(crate) use self::address_book::{Incarnation, REMOVED};
pub use self::connections::CertificateCheck;
pub(crate) use self::frame::Kind;
pub(crate) use self::introduction::{Introduction, LogAtStart};
pub(crate) use self::known_peers::KnownPeers;
pub(crate) use self::link::{CallError, LinkState};
pub(crate) use self::net::TlsNetwork;
pub use self::net::{Incoming, Listener, Network, Socket};
pub(crate) use self::peers::{Identity, Lane, Peers};
pub(crate) use self::raft_network::NetworkFactory;
pub(crate) use self::wire::{
    Forward, ForwardOutcome, HealthCheckRequest, HealthCheckResponse, LeaderFailureRequest,
    LeaderFailureResponse, MembershipRequest, MembershipResponse, ReadIndexError,
};
