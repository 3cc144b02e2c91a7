//! Model of an agent's connections: to the API servers, directly or through another node, and to other agents.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use agent::contact::{ContactRecord, NeighbourTransport, Report};
use agent::fencer::FenceHost;
use agent::{Neighbours, WriteSchedule};
use api::Status;
use api::json::set;
use api::meta::micro_time;
use async_trait::async_trait;
use client::{Detour, Stream};
use fake_api::{Author, Change, Connection};
use parking_lot::Mutex;
use tokio::time::{Instant, MissedTickBehavior, sleep, timeout};

use crate::clock;
use crate::nodes::conditions::Conditions;
use crate::nodes::plan::{Host, SERVERS};
use crate::nodes::world::{World, node_at, node_name};

pub const HEARTBEAT: Duration = Duration::from_secs(1);
const LONGEST_TIMEOUT: Duration = Duration::from_secs(10);
const DETOUR_DELAY: Duration = Duration::from_secs(1);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Distance between the heartbeats of two nodes whose agents start together.
const PHASE: Duration = Duration::from_millis(230);
const PROMISE_TIMEOUT: Duration = Duration::from_secs(4);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
struct Route {
    relay: Option<usize>,
    server: usize,
}

pub struct Uplink {
    world: Arc<World>,
    node: usize,
    route: Mutex<Option<Route>>,
    pub is_direct: Arc<AtomicBool>,
}

impl Uplink {
    pub fn new(world: Arc<World>, node: usize) -> Arc<Uplink> {
        Arc::new(Uplink { world, node, route: Mutex::default(), is_direct: Arc::default() })
    }

    /// Returns whether requests succeed now.
    pub fn is_connected(&self) -> bool {
        let conditions = self.world.conditions.lock();
        self.route.lock().is_some_and(|route| {
            self.crosses(&conditions, route, Conditions::connects) && conditions.has_quorum(route.server)
        })
    }

    /// Renews the Lease with the interval and the time limits of the agent. Never returns.
    pub async fn send_heartbeats(
        self: Arc<Self>,
        record: Arc<ContactRecord>,
        neighbours: Arc<Neighbours>,
        host: Arc<dyn FenceHost>,
    ) {
        let second = Instant::now() + HEARTBEAT - PHASE * self.node as u32;
        let mut ticks = tokio::time::interval_at(second, HEARTBEAT);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut limit = HEARTBEAT * 2;
        let mut schedule = WriteSchedule::default();
        loop {
            while self.world.is_deregistered(self.node) {
                ticks.tick().await;
            }
            let sent = Instant::now();
            let sent_since_boot = host.now();
            let must_write = schedule.next(sent + HEARTBEAT / 2, record.needs_promise());
            let renewed = timeout(limit, self.renew(&neighbours, must_write)).await;
            if renewed == Ok(true) {
                schedule.acknowledged(sent);
                if must_write {
                    record.stored(sent_since_boot);
                } else {
                    schedule.set_renewed_by_servers(true);
                }
                record.acknowledged(sent);
                self.world.acknowledged.lock()[self.node] = clock::since_start(sent);
                limit = sent.elapsed() * 4;
            } else {
                *self.route.lock() = None;
                limit *= if renewed.is_err() { 2 } else { 1 };
            }
            limit = limit.clamp(HEARTBEAT * 2, LONGEST_TIMEOUT);
            ticks.tick().await;
        }
    }

    /// Returns whether the renewal was acknowledged. Does not return if a packet is lost.
    async fn renew(&self, neighbours: &Neighbours, must_write: bool) -> bool {
        let Some(route) = self.connect(neighbours).await else { return false };
        let world = &self.world;
        let renewed = micro_time(jiff::Timestamp::now());
        let delay = world
            .conditions
            .lock()
            .delay(Host::Node(self.node), route.relay.map_or(Host::Server(0), Host::Node));
        sleep(delay).await;
        if must_write {
            world.wait_for_disks().await;
        }
        if !self.crosses(&world.conditions.lock(), route, Conditions::passes)
            || !world.conditions.lock().has_quorum(route.server)
        {
            return std::future::pending().await;
        }
        if must_write {
            let lease = world.store.target("leases", "kube-node-lease", &node_name(self.node));
            world
                .store
                .edit(Author::Model, &lease, &mut |lease| set(lease, "spec.renewTime", renewed.as_str()));
        } else {
            // The controllers of all servers may be dead.
            drop(world.relayed.send(node_name(self.node).into()));
        }
        world.heartbeats.lock()[self.node].push(clock::now());
        sleep(delay).await;
        if !self.crosses(&world.conditions.lock(), route, Conditions::connects) {
            return std::future::pending().await;
        }
        true
    }

    /// Returns the current route if it is direct, or else the best one.
    async fn connect(&self, neighbours: &Neighbours) -> Option<Route> {
        let current = *self.route.lock();
        let direct = server_for(&self.world, self.node).map(|server| Route { relay: None, server });
        let mut route = current.filter(|route| route.relay.is_none()).or(direct).or(current);
        if route.is_none() {
            sleep(DETOUR_DELAY).await;
            let mut relayed = timeout(CONNECT_TIMEOUT, neighbours.open()).await.ok()?.ok()?;
            let [relay, server] = tokio::io::AsyncReadExt::read_u16(&mut relayed).await.ok()?.to_be_bytes();
            route = Some(Route { relay: Some(relay.into()), server: server.into() });
        }
        self.is_direct.store(route?.relay.is_none(), Relaxed);
        *self.route.lock() = route;
        route
    }

    /// Returns whether `works` holds for each hop of the route.
    fn crosses(
        &self,
        conditions: &Conditions,
        route: Route,
        works: fn(&Conditions, Host, Host) -> bool,
    ) -> bool {
        let node = Host::Node(self.node);
        let server = Host::Server(route.server);
        match route.relay {
            None => works(conditions, node, server),
            Some(relay) => {
                conditions.runs_agent(relay)
                    && works(conditions, node, Host::Node(relay))
                    && works(conditions, Host::Node(relay), server)
            }
        }
    }

    /// Waits for a packet to or from a server. Fails if there is no connection then.
    async fn transmit(&self) -> Result<(), Status> {
        let delay = self.world.conditions.lock().delay(Host::Node(self.node), Host::Server(0));
        sleep(delay).await;
        if self.is_connected() { Ok(()) } else { Err(Status::service_unavailable("no server answers")) }
    }

    /// Connects to the agent of another node.
    async fn reach(&self, other: usize, limit: Duration) -> io::Result<crate::nodes::world::Listener> {
        if !self.world.connect(Host::Node(self.node), Host::Node(other), limit).await {
            return Err(io::ErrorKind::TimedOut.into());
        }
        if !self.world.conditions.lock().has_agent(other) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        if let Some(listener) = self.world.listener(other) {
            return Ok(listener);
        }
        sleep(RESPONSE_TIMEOUT).await;
        Err(io::ErrorKind::TimedOut.into())
    }
}

/// Returns a server to which the node can connect, if possible one with a quorum.
fn server_for(world: &World, node: usize) -> Option<usize> {
    let conditions = world.conditions.lock();
    let servers = (0..SERVERS).filter(|server| conditions.connects(Host::Node(node), Host::Server(*server)));
    servers.min_by_key(|server| (!conditions.has_quorum(*server), (server + node) % SERVERS))
}

#[async_trait]
impl NeighbourTransport for Uplink {
    async fn report(&self, address: SocketAddr) -> io::Result<Report> {
        let other = node_at(address);
        let agent = self.reach(other, CONNECT_TIMEOUT).await?;
        let silence_ms = agent.record.silence().as_millis() as u64;
        let delay = self.world.conditions.lock().delay(Host::Node(self.node), Host::Node(other));
        sleep(delay).await;
        Ok(Report { silence_ms, is_direct: agent.is_direct.load(Relaxed) })
    }

    async fn promise(&self, address: SocketAddr) -> io::Result<()> {
        let other = node_at(address);
        self.reach(other, PROMISE_TIMEOUT).await?.witness.promise(&node_name(self.node));
        let delay = self.world.conditions.lock().delay(Host::Node(self.node), Host::Node(other));
        sleep(delay).await;
        let has_arrived = self.world.conditions.lock().passes(Host::Node(other), Host::Node(self.node));
        if has_arrived { Ok(()) } else { Err(io::ErrorKind::TimedOut.into()) }
    }

    /// No node shares its machine with a server.
    fn server_ips(&self) -> Vec<IpAddr> {
        Vec::new()
    }

    /// Returns a stream that contains the numbers of the relaying node and of its server.
    async fn relay(&self, address: SocketAddr) -> io::Result<Box<dyn Stream>> {
        let relay = node_at(address);
        self.reach(relay, CONNECT_TIMEOUT).await?;
        let server = server_for(&self.world, relay).ok_or(io::ErrorKind::HostUnreachable)?;
        Ok(Box::new(io::Cursor::new(vec![relay as u8, server as u8])))
    }
}

#[async_trait]
impl Connection for Uplink {
    fn author(&self) -> Author {
        Author::Model
    }

    async fn send(&self) -> Result<(), Status> {
        self.transmit().await
    }

    /// A write that has arrived is stored even if its node is cut off meanwhile.
    async fn commit(&self) -> Result<(), Status> {
        self.world.wait_for_disks().await;
        let is_stored = self.world.conditions.lock().stores_writes();
        if is_stored { Ok(()) } else { Err(Status::service_unavailable("no quorum")) }
    }

    async fn respond(&self, _: &[Arc<Change>]) -> Result<(), Status> {
        self.transmit().await
    }
}
