//! Egress of a local cluster: turns the packets that nodes send to outside addresses into connections of the host.
//!
//! The relay is the default gateway of the nodes, in a network namespace of its own. It needs no privilege on the host, and
//! changes nothing there. The kernel of that namespace speaks TCP with the pod. The relay only holds back a connection's
//! first packet until the server has accepted, so that a pod sees the same refusals and delays as a program of the host.
//!
//! Invariant: the host's loopback address is reached only through the relay's own address, and all its addresses only at the
//! allowed ports.
//! The metadata services of clouds are never reached: they would take a pod for the host.
//!
//! - `link`: the sockets in the namespace; `packet`: reads and writes IPv4 packets
//! - `tcp`: connections; `web`: those that go through the user's proxy; `datagrams`: UDP and ping

mod datagrams;
mod link;
mod packet;
mod tcp;
mod web;

use std::collections::{HashMap, HashSet};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use anyhow::Result;
use base::LogLimit;
use rustix::process::{Resource, getrlimit};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::namespace::Namespace;
use super::outbound::{Outbound, is_of_host};
use link::Link;
use packet::{Ends, Packet, Payload, Unreachable};

/// Limit of TCP connections, and again of UDP flows and pings.
const FLOWS_MAX: u64 = 8192;

struct Relay {
    link: Link,
    namespace: Namespace,
    outbound: Arc<Outbound>,
}

/// The connections and flows that are open.
struct Flows {
    limit: usize,
    /// A repeated SYN has the same ends and the same sequence number.
    connections: HashSet<(Ends, u32)>,
    connection_tasks: JoinSet<(Ends, u32)>,
    /// With the time of the last datagram. A flow ends when its sender is dropped.
    senders: HashMap<Ends, (mpsc::Sender<Packet>, Instant)>,
    datagram_tasks: JoinSet<Option<Ends>>,
}

/// Relays in the background. `address` is that of `interface` in the namespace at `path`.
pub fn start(path: &Path, interface: &'static str, address: Ipv4Addr, outbound: Arc<Outbound>) -> Result<()> {
    let link = Link::open(path, interface, address)?;
    tokio::spawn(serve(Arc::new(Relay { link, namespace: Namespace::enter(Some(path))?, outbound })));
    Ok(())
}

/// Returns the address to which the host connects for a destination of a pod.
fn route(outbound: &Outbound, own: Ipv4Addr, to: SocketAddrV4) -> Result<SocketAddrV4, Unreachable> {
    let ip = to.ip();
    if *ip != own {
        return if outbound.egress && https::is_remote((*ip).into()) {
            Ok(to)
        } else {
            Err(Unreachable::Network)
        };
    }
    let is_allowed = outbound.allow_host_port.contains(&to.port());
    if is_allowed { Ok(SocketAddrV4::new(Ipv4Addr::LOCALHOST, to.port())) } else { Err(Unreachable::Port) }
}

async fn serve(relay: Arc<Relay>) {
    // Published ports may take half of the file descriptors, and a connection has two.
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let mut flows = Flows {
        limit: (files / 8).min(FLOWS_MAX) as usize,
        connections: HashSet::new(),
        connection_tasks: JoinSet::new(),
        senders: HashMap::new(),
        datagram_tasks: JoinSet::new(),
    };
    let mut buffer = vec![0_u8; packet::BYTES_MAX];
    loop {
        tokio::select! {
            biased;
            Some(Ok(key)) = flows.connection_tasks.join_next() => drop(flows.connections.remove(&key)),
            Some(Ok(ends)) = flows.datagram_tasks.join_next() => ends.into_iter().for_each(|ends| flows.forget_ended(ends)),
            received = relay.link.receive(&mut buffer) => match received {
                Ok(length) => Packet::parse(&buffer[..length]).into_iter().for_each(|packet| flows.add(&relay, packet)),
                Err(error) => tracing::debug!(%error, "receiving a packet for the outside failed"),
            },
        }
    }
}

impl Flows {
    fn add(&mut self, relay: &Arc<Relay>, packet: Packet) {
        let ends = packet.ends;
        if let Some(answer) = datagrams::own_answer(relay, &packet) {
            return relay.link.send(&answer);
        }
        let target = match route(&relay.outbound, relay.link.address, ends.server) {
            Ok(target) => target,
            Err(reason) => return relay.link.refuse(&packet, reason),
        };
        let is_open = packet.payload == Payload::Ping
            || relay.outbound.allow_host_port.contains(&target.port())
            || (packet.payload == Payload::Udp && self.senders.contains_key(&ends));
        if !is_open && is_of_host((*target.ip()).into()) {
            return relay.link.refuse(&packet, Unreachable::Port);
        }
        let relay = relay.clone();
        match packet.payload {
            Payload::Syn { sequence } if self.connections.contains(&(ends, sequence)) => {}
            Payload::Udp if self.senders.contains_key(&ends) => {
                self.senders.entry(ends).and_modify(|(sender, used)| {
                    *used = Instant::now();
                    // A full queue loses a datagram, as on any network.
                    drop(sender.try_send(packet));
                });
            }
            Payload::Syn { .. } if self.connection_tasks.len() >= self.limit => self.report_limit(),
            Payload::Udp | Payload::Ping if self.datagram_tasks.len() >= self.limit => self.report_limit(),
            Payload::Syn { sequence } => {
                self.connections.insert((ends, sequence));
                self.connection_tasks.spawn(async move {
                    tcp::relay(&relay, packet, target).await;
                    (ends, sequence)
                });
            }
            Payload::Udp => {
                let (sender, further) = mpsc::channel(datagrams::QUEUE_LENGTH);
                self.make_room();
                self.senders.insert(ends, (sender, Instant::now()));
                self.datagram_tasks.spawn(async move {
                    datagrams::relay_udp(&relay, packet, target, further).await;
                    Some(ends)
                });
            }
            Payload::Ping => {
                self.datagram_tasks.spawn(async move {
                    datagrams::relay_ping(&relay, packet).await;
                    None
                });
            }
        }
    }

    /// A newer flow may have the same ends.
    fn forget_ended(&mut self, ends: Ends) {
        if self.senders.get(&ends).is_some_and(|(sender, _)| sender.is_closed()) {
            self.senders.remove(&ends);
        }
    }

    /// Near the limit, ends the flow in which a pod has sent nothing for longest, first one of DNS. The rest is for pings, and for flows that are ending.
    fn make_room(&mut self) {
        if self.senders.len() >= self.limit / 8 * 7
            && let Some((&oldest, _)) =
                self.senders.iter().min_by_key(|(ends, (_, used))| (ends.server.port() != 53, *used))
        {
            self.senders.remove(&oldest);
        }
    }

    fn report_limit(&self) {
        static LINES: LogLimit = LogLimit::new();
        if LINES.allows() {
            tracing::warn!(limit = self.limit, "egress: too many connections, dropping new ones");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_loopback_address_is_reached_only_at_allowed_ports() {
        for (egress, to, expected) in [
            (true, "192.0.2.1:5432", Ok("192.0.2.1:5432")),
            (false, "192.0.2.1:5432", Err(Unreachable::Network)),
            (false, "10.200.0.3:5432", Ok("127.0.0.1:5432")),
            (true, "10.200.0.3:22", Err(Unreachable::Port)),
            (true, "127.0.0.1:5432", Err(Unreachable::Network)),
            (true, "169.254.169.254:80", Err(Unreachable::Network)),
            (true, "0.0.0.0:22", Err(Unreachable::Network)),
            (true, "224.0.0.251:5353", Err(Unreachable::Network)),
        ] {
            let outbound = Outbound { egress, allow_host_port: vec![5432], ..Outbound::default() };
            let found = route(&outbound, Ipv4Addr::new(10, 200, 0, 3), to.parse().unwrap());
            assert_eq!(found, expected.map(|address| address.parse().unwrap()), "{to}");
        }
    }
}
