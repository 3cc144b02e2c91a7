//! Elections on a simulated Ethernet segment, frames, and eligibility.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use serde_json::json;

use super::election::{Election, Frame, Station, TICK};
use super::eligible::eligible_addresses;
use super::frames::{Advertisement, Arp, BROADCAST, ETHERTYPE_ADVERTISEMENT, ETHERTYPE_ARP, Mac, Payload};

const NODES: usize = 3;
const CLIENT: (Mac, IpAddr) = ([2, 0, 0, 0, 0, 100], IpAddr::V4(Ipv4Addr::new(192, 0, 2, 100)));

fn station(node: usize) -> Station {
    let ip = IpAddr::V4(Ipv4Addr::new(192, 0, 2, node as u8 + 1));
    Station { node_ip: ip, interface_ip: ip, mac: [2, 0, 0, 0, 0, node as u8] }
}

/// Nodes that elect the owner of one address.
struct Segment {
    address: IpAddr,
    /// `None`: the agent is stopped, but the kernel answers ARP requests for the node's address.
    agents: [Option<Election>; NODES],
    is_connected: [bool; NODES],
    now: Instant,
    /// Node of the last gratuitous ARP packet.
    announced: Option<usize>,
}

impl Segment {
    /// Returns a segment with an owner for each of many addresses, since the delays of nodes depend on the address.
    fn all() -> impl Iterator<Item = (Segment, usize)> {
        (200..250).map(|last| {
            let mut segment = Segment {
                address: IpAddr::V4(Ipv4Addr::new(192, 0, 2, last)),
                agents: Default::default(),
                is_connected: [true; NODES],
                now: Instant::now(),
                announced: None,
            };
            (0..NODES).for_each(|node| segment.start(node));
            let owner = segment.run(1500);
            (segment, owner)
        })
    }

    fn start(&mut self, node: usize) {
        let mut election = Election::new(station(node));
        election.set_addresses(&BTreeSet::from([self.address]), self.now);
        self.agents[node] = Some(election);
    }

    /// Lets time pass. Returns the only node whose MAC address a client then gets, and has last been told.
    #[track_caller]
    fn run(&mut self, milliseconds: u64) -> usize {
        let end = self.now + Duration::from_millis(milliseconds);
        while self.now < end {
            self.now += TICK;
            // All nodes decide before they receive each other's frames.
            let sent = self.agents.each_mut().map(|agent| agent.as_mut().map(|agent| agent.tick(self.now)));
            for (node, frames) in sent.into_iter().enumerate() {
                self.deliver(node, frames.unwrap_or_default());
            }
        }
        let request = Payload::Arp(Arp { is_reply: false, sender: CLIENT, target: ([0; 6], self.address) });
        let agents = self.agents.iter_mut().zip(self.is_connected).filter(|(_, is_connected)| *is_connected);
        let replies = agents.filter_map(|(agent, _)| agent.as_mut()?.receive(CLIENT.0, &request, self.now));
        let answers: BTreeSet<usize> = replies
            .map(|reply| match reply {
                (to, Payload::Arp(arp)) if to == CLIENT.0 && arp.is_reply => usize::from(arp.sender.0[5]),
                other => panic!("{other:?}"),
            })
            .collect();
        assert_eq!(answers, BTreeSet::from_iter(self.announced), "{}", self.address);
        self.announced.unwrap()
    }

    fn deliver(&mut self, from: usize, frames: Vec<Frame>) {
        let is_connected = self.is_connected;
        for (to, payload) in frames.into_iter().filter(|_| is_connected[from]) {
            if matches!(payload, Payload::Arp(arp) if to == BROADCAST && arp.sender.1 == self.address) {
                self.announced = Some(from);
            }
            for node in (0..NODES).filter(|node| *node != from && is_connected[*node]) {
                let own = station(node);
                match (&payload, &mut self.agents[node]) {
                    _ if to != BROADCAST && to != own.mac => {}
                    (Payload::Arp(probe), _) if !probe.is_reply && probe.target.1 == own.interface_ip => {
                        let reply =
                            Arp { is_reply: true, sender: (own.mac, own.interface_ip), target: probe.sender };
                        self.deliver(node, vec![(probe.sender.0, Payload::Arp(reply))]);
                    }
                    (_, Some(agent)) => {
                        assert_eq!(agent.receive(station(from).mac, &payload, self.now), None)
                    }
                    (_, None) => {}
                }
            }
        }
    }

    fn set_unreachable(&mut self, observer: usize, node: usize) {
        let nodes = BTreeSet::from([station(node).node_ip]);
        self.agents[observer].as_mut().unwrap().set_unreachable(&nodes, self.now);
    }
}

#[test]
fn addresses_are_spread_and_stay_where_they_are() {
    let mut owners = BTreeSet::new();
    for (mut segment, owner) in Segment::all() {
        owners.insert(owner);
        segment.start((owner + 1) % NODES);
        assert_eq!(segment.run(20_000), owner);
    }
    assert_eq!(owners.len(), NODES);
}

#[test]
fn an_address_leaves_a_failed_machine_within_two_seconds_and_does_not_return() {
    for (mut segment, owner) in Segment::all() {
        segment.is_connected[owner] = false;
        let next = segment.run(1700);
        assert_ne!(next, owner);
        // The old owner has not noticed anything.
        segment.is_connected[owner] = true;
        assert_eq!(segment.run(600), next);
    }
}

#[test]
fn an_address_waits_for_an_agent_that_restarts() {
    for (mut segment, owner) in Segment::all() {
        segment.agents[owner] = None;
        assert_eq!(segment.run(5000), owner);
        segment.start(owner);
        assert_eq!(segment.run(20_000), owner);
        segment.agents[owner] = None;
        assert_ne!(segment.run(11_000), owner);
    }
}

#[test]
fn a_released_address_moves_at_once() {
    for (mut segment, owner) in Segment::all() {
        let frames = segment.agents[owner].as_mut().unwrap().set_addresses(&BTreeSet::new(), segment.now);
        segment.deliver(owner, frames);
        assert_ne!(segment.run(700), owner);
    }
}

#[test]
fn an_address_leaves_an_unreachable_node_whose_cache_is_outdated() {
    for (mut segment, owner) in Segment::all() {
        let others = [1, 2].map(|offset| (owner + offset) % NODES);
        segment.set_unreachable(owner, others[0]);
        segment.set_unreachable(others[0], owner);
        assert_eq!(segment.run(700), others[0]);
        segment.set_unreachable(owner, others[0]);
        assert_eq!(segment.run(5000), others[0]);
    }
}

#[test]
fn frames_have_fixed_bytes() {
    let node = station(0);
    let address = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 200));
    let arp = Payload::Arp(Arp { is_reply: true, sender: (node.mac, address), target: CLIENT });
    let advertisement = Payload::Advertisement(Advertisement {
        is_release: true,
        node_ip: node.node_ip,
        interface_ip: IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1)),
        claims: vec![(address, 258)],
    });
    let table: [(u16, Payload, &[u8]); 2] = [
        (
            ETHERTYPE_ARP,
            arp,
            b"\0\x01\x08\0\x06\x04\0\x02\x02\0\0\0\0\0\xc0\0\x02\xc8\x02\0\0\0\0\x64\xc0\0\x02\x64",
        ),
        (
            ETHERTYPE_ADVERTISEMENT,
            advertisement,
            b"trlb\x01\x01\0\x01\xc0\0\x02\x01\x0a\0\0\x01\xc0\0\x02\xc8\0\0\x01\x02",
        ),
    ];
    for (ethertype, payload, bytes) in table {
        assert_eq!(payload.encode(BROADCAST).1, bytes);
        assert_eq!(Payload::decode(ethertype, node.mac, &[bytes, &[0; 18]].concat()), Some(payload));
        assert!((0..bytes.len()).all(|len| Payload::decode(ethertype, node.mac, &bytes[..len]).is_none()));
    }
}

#[test]
fn nodes_announce_addresses_that_they_can_serve() {
    let excluded = json!({"node.kubernetes.io/exclude-from-external-load-balancers": ""});
    // Traffic policy, readiness of the endpoints on this node and on another one, labels of this node.
    for (policy, [here, there], labels, expected) in [
        ("Cluster", [false, true], json!({}), true),
        ("Cluster", [true, true], excluded, false),
        ("Local", [true, true], json!({}), true),
        ("Local", [false, true], json!({}), false),
        ("Local", [false, false], json!({}), true),
    ] {
        let service = json!({"spec": {"externalTrafficPolicy": policy},
            "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.200"}]}}});
        let endpoint =
            |node, ready| json!({"addresses": [], "nodeName": node, "conditions": {"ready": ready}});
        let slice =
            json!({"addressType": "IPv4", "endpoints": [endpoint("n1", here), endpoint("n2", there)]});
        let node = json!({"metadata": {"name": "n1", "labels": labels}});
        let found = eligible_addresses(
            &serde_json::from_value(service).unwrap(),
            &[&serde_json::from_value(slice).unwrap()],
            &serde_json::from_value(node).unwrap(),
        );
        assert_eq!(!found.is_empty(), expected, "{policy} {here} {there}");
    }
}
