//! Limits for concurrent connections and sessions. Clients beyond a limit get an error response.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use http::{Response, StatusCode};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use super::response::{Body, text};
use super::tls::ClientCertificate;

/// Connections of all clients.
const MAX_CONNECTIONS: usize = 1000;
/// Connections without a client certificate (yet), out of all connections. However many pods connect, some connections
/// remain for the API servers.
const MAX_ANONYMOUS: usize = 500;
/// Connections without a client certificate from one address.
const MAX_ANONYMOUS_PER_ADDRESS: usize = 100;
/// Connections beyond the limits that still get an error response.
const MAX_REJECTIONS: usize = 20;
/// Exec, attach, port-forward and log follow sessions.
const MAX_SESSIONS: usize = 500;
/// Sessions of one pod, so that a single user leaves some to others.
const MAX_SESSIONS_PER_POD: usize = 100;
/// Connections to pods on behalf of the API servers.
const MAX_POD_CONNECTIONS: usize = 1000;
/// Connections to forwarded ports that are being established. A pod that does not accept them blocks each for seconds.
const MAX_CONNECTING: usize = 256;
/// Connections of other nodes to the API servers.
const MAX_RELAYED: usize = 100;

/// Limits of one server. Clones share them.
#[derive(Clone)]
pub struct Limits {
    connections: Arc<Semaphore>,
    rejections: Arc<Semaphore>,
    sessions: Arc<Semaphore>,
    by_pod: PodSessions,
    pod_connections: Arc<Semaphore>,
    /// Held while a connection to a forwarded port is established.
    pub connecting: Arc<Semaphore>,
    relayed: Arc<Semaphore>,
    anonymous: Arc<Mutex<AnonymousConnections>>,
}

/// Number of sessions by pod, `NAMESPACE/NAME`.
type PodSessions = Arc<Mutex<HashMap<String, usize>>>;

/// Connections without a client certificate by address, oldest first.
#[derive(Default)]
struct AnonymousConnections {
    next: u64,
    by_address: HashMap<IpAddr, BTreeMap<u64, CancellationToken>>,
}

impl AnonymousConnections {
    /// Adds a connection. If there are too many, closes the oldest one of the address that has the most.
    fn add(&mut self, address: IpAddr) -> Option<(u64, CancellationToken)> {
        let own = self.by_address.get(&address).map_or(0, BTreeMap::len);
        if own >= MAX_ANONYMOUS_PER_ADDRESS {
            return None;
        }
        if self.by_address.values().map(BTreeMap::len).sum::<usize>() >= MAX_ANONYMOUS {
            let (busiest, _) = self.by_address.iter().max_by_key(|(_, connections)| connections.len())?;
            let busiest = *busiest;
            let (_, oldest) = self.by_address.get_mut(&busiest)?.pop_first()?;
            oldest.cancel();
            self.remove_if_empty(busiest);
        }
        let number = self.next;
        let replaced = CancellationToken::new();
        self.next += 1;
        self.by_address.entry(address).or_default().insert(number, replaced.clone());
        Some((number, replaced))
    }

    fn remove(&mut self, address: IpAddr, number: u64) {
        if let Some(connections) = self.by_address.get_mut(&address) {
            connections.remove(&number);
        }
        self.remove_if_empty(address);
    }

    fn remove_if_empty(&mut self, address: IpAddr) {
        if self.by_address.get(&address).is_some_and(BTreeMap::is_empty) {
            self.by_address.remove(&address);
        }
    }
}

/// Slot of a connection, until dropped.
pub struct ConnectionSlot {
    /// The limit is reached: respond with an error and close the connection.
    pub is_rejected: bool,
    /// Cancelled when another connection takes the slot.
    pub replaced: CancellationToken,
    anonymous: Option<AnonymousSlot>,
    _permit: OwnedSemaphorePermit,
}

struct AnonymousSlot {
    all: Arc<Mutex<AnonymousConnections>>,
    address: IpAddr,
    number: u64,
}

impl Drop for AnonymousSlot {
    fn drop(&mut self) {
        self.all.lock().remove(self.address, self.number);
    }
}

impl Default for Limits {
    fn default() -> Self {
        let slots = |count| Arc::new(Semaphore::new(count));
        Limits {
            connections: slots(MAX_CONNECTIONS),
            rejections: slots(MAX_REJECTIONS),
            sessions: slots(MAX_SESSIONS),
            by_pod: Arc::default(),
            pod_connections: slots(MAX_POD_CONNECTIONS),
            connecting: slots(MAX_CONNECTING),
            relayed: slots(MAX_RELAYED),
            anonymous: Arc::default(),
        }
    }
}

impl Limits {
    /// Slot for a connection from this address; `None` if it has to be closed without a response.
    pub fn connection(&self, address: IpAddr) -> Option<ConnectionSlot> {
        let (number, replaced) = self.anonymous.lock().add(address)?;
        let anonymous = Some(AnonymousSlot { all: self.anonymous.clone(), address, number });
        let free = self.connections.clone().try_acquire_owned();
        let is_rejected = free.is_err();
        let permit = free.or_else(|_| self.rejections.clone().try_acquire_owned()).ok()?;
        Some(ConnectionSlot { is_rejected, replaced, anonymous, _permit: permit })
    }

    /// Slot for an exec, attach, port-forward or log follow session of the pod `NAMESPACE/NAME`.
    pub fn session(&self, pod: &str) -> Result<SessionSlot, LimitReached> {
        const KIND: &str = "exec, attach, port-forward and log follow sessions";
        let permit = acquire(&self.sessions, KIND, MAX_SESSIONS)?;
        let mut by_pod = self.by_pod.lock();
        let own = by_pod.entry(pod.to_owned()).or_default();
        if *own >= MAX_SESSIONS_PER_POD {
            return Err(LimitReached { scope: "pod", kind: KIND, limit: MAX_SESSIONS_PER_POD });
        }
        *own += 1;
        Ok(SessionSlot { pod: Some((self.by_pod.clone(), pod.to_owned())), _permit: permit })
    }

    /// Slot for a connection to a pod.
    pub fn pod_connection(&self) -> Result<SessionSlot, LimitReached> {
        let permit = acquire(&self.pod_connections, "connections to its pods", MAX_POD_CONNECTIONS)?;
        Ok(SessionSlot { pod: None, _permit: permit })
    }

    /// Slot for another node's connection to an API server.
    pub fn relayed_connection(&self) -> Result<SessionSlot, LimitReached> {
        let permit = acquire(&self.relayed, "connections of other nodes to the API servers", MAX_RELAYED)?;
        Ok(SessionSlot { pod: None, _permit: permit })
    }
}

/// Slot of a session that outlives its request, until dropped.
pub struct SessionSlot {
    pod: Option<(PodSessions, String)>,
    _permit: OwnedSemaphorePermit,
}

impl Drop for SessionSlot {
    fn drop(&mut self) {
        let Some((by_pod, pod)) = &self.pod else { return };
        let mut by_pod = by_pod.lock();
        if let Some(own) = by_pod.get_mut(pod) {
            *own -= 1;
            if *own == 0 {
                by_pod.remove(pod);
            }
        }
    }
}

impl ConnectionSlot {
    /// Records that the client has authenticated with a certificate.
    pub fn set_authenticated(&mut self) {
        self.anonymous = None;
    }
}

fn acquire(
    slots: &Arc<Semaphore>,
    kind: &'static str,
    limit: usize,
) -> Result<OwnedSemaphorePermit, LimitReached> {
    slots.clone().try_acquire_owned().map_err(|_| LimitReached { scope: "node", kind, limit })
}

#[derive(Debug)]
pub struct LimitReached {
    /// `node` or `pod`.
    scope: &'static str,
    kind: &'static str,
    limit: usize,
}

impl LimitReached {
    pub fn response(&self) -> Response<Body> {
        let LimitReached { scope, kind, limit } = self;
        let message =
            format!("this {scope} already has the maximum of {limit} {kind}: end some, or try again later");
        text(StatusCode::TOO_MANY_REQUESTS, &message)
    }
}

/// Response on a connection beyond the limit.
pub fn too_many_connections() -> Response<Body> {
    let message =
        format!("this node already has the maximum of {MAX_CONNECTIONS} connections: try again later");
    text(StatusCode::SERVICE_UNAVAILABLE, &message)
}

/// Context of an upgraded connection: it keeps its slot, and ends when the client's certificate is no longer valid.
pub struct SessionGuard {
    pub slot: SessionSlot,
    pub certificate: ClientCertificate,
}

impl SessionGuard {
    /// Runs `session` until it ends or the certificate becomes invalid.
    pub async fn run(self, session: impl Future<Output = ()>) {
        tokio::select! {
            () = session => {}
            () = self.certificate.invalid() => {
                tracing::info!("session closed: the client's certificate is no longer valid");
            }
        }
        drop(self.slot);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn anonymous_clients_cannot_take_all_connections() {
        let limits = Limits::default();
        let address = |n: u8| IpAddr::from([10, 0, 0, n]);
        let mut pods: Vec<ConnectionSlot> = Vec::new();
        for n in 0..2 * MAX_CONNECTIONS {
            // As many connections from each address as allowed. Cancelled ones are closed.
            pods.extend(limits.connection(address(u8::try_from(n % 20).unwrap())));
            pods.retain(|pod| !pod.replaced.is_cancelled());
        }
        assert_eq!(pods.len(), MAX_ANONYMOUS);
        let mut server = limits.connection(address(99)).expect("a slot");
        assert!(!server.is_rejected);
        assert_eq!(pods.iter().filter(|pod| pod.replaced.is_cancelled()).count(), 1);
        server.set_authenticated();
        drop(pods);
        assert!(!server.replaced.is_cancelled());
        drop(server);
        assert!(limits.anonymous.lock().by_address.is_empty());
    }

    #[test]
    fn anonymous_connections_from_one_address_are_limited() {
        let limits = Limits::default();
        let address = |n: u8| IpAddr::from([10, 0, 0, n]);
        let mut same: Vec<ConnectionSlot> =
            (0..MAX_ANONYMOUS_PER_ADDRESS).filter_map(|_| limits.connection(address(1))).collect();
        assert_eq!(same.len(), MAX_ANONYMOUS_PER_ADDRESS);
        assert!(limits.connection(address(1)).is_none());
        assert!(limits.connection(address(2)).is_some_and(|slot| !slot.is_rejected));
        // One of them authenticates as an API server.
        same[0].set_authenticated();
        same.extend(limits.connection(address(1)));
        assert!(limits.connection(address(1)).is_none());
        drop(same);
        assert!(limits.anonymous.lock().by_address.is_empty());
    }

    #[test]
    fn clients_beyond_a_limit_get_an_error() {
        let limits = Limits::default();
        let mut slots = Vec::new();
        for n in 0..MAX_CONNECTIONS + MAX_REJECTIONS {
            let mut slot = limits.connection([10, 0, 0, 1].into()).expect("a slot");
            slot.set_authenticated();
            assert_eq!(slot.is_rejected, n >= MAX_CONNECTIONS, "{n}");
            slots.push(slot);
        }
        assert!(limits.connection([10, 0, 0, 1].into()).is_none());
        assert!(limits.anonymous.lock().by_address.is_empty());
        slots.clear();
        assert!(limits.connection([10, 0, 0, 1].into()).is_some_and(|slot| !slot.is_rejected));
        let is_full = |pod: &str| {
            limits.session(pod).is_err_and(|limit| limit.response().status() == StatusCode::TOO_MANY_REQUESTS)
        };
        let mut sessions = Vec::new();
        for pod in 0..MAX_SESSIONS / MAX_SESSIONS_PER_POD {
            let name = format!("ns/{pod}");
            sessions.extend(
                (0..MAX_SESSIONS_PER_POD).map(|_| limits.session(&name).map_err(|_| ()).expect("a slot")),
            );
            assert!(is_full(&name), "{name}");
        }
        assert!(is_full("ns/other"));
        assert!(limits.pod_connection().is_ok(), "API servers still reach pods");
        drop(sessions);
        assert!(limits.session("ns/other").is_ok());
        assert!(limits.by_pod.lock().is_empty());
    }
}
