//! Registers this server, and removes the registrations of servers that have failed.
//!
//! A registration is renewed by heartbeats while they reach all servers, and otherwise by writes with a short TTL.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use api::annotations::reserved_addresses::ReservedAddresses;
use api::json::{Value, json};
use parking_lot::Mutex;
use registry::storage::{Revision, Store};
use store::{AlignedTimer, Op, Precondition, Put, Txn};
use tokio::time::Instant;

use crate::config::Config;
use crate::health::{Startup, Step};
use crate::peers::running_servers::{Disk, KEY_PREFIX, address_field, is_registered};
use crate::peers::server_heartbeats::{Renewed, ServerHeartbeats};

/// A server that has not renewed its registration for this long is not an endpoint.
const TTL: Duration = Duration::from_secs(6);
const RENEW_INTERVAL: Duration = Duration::from_secs(2);
/// TTL of a registration that heartbeats renew, and the interval of its writes.
const LONG_TTL: Duration = Duration::from_secs(7200);
const REWRITE_INTERVAL: Duration = Duration::from_secs(3600);
/// Interval of those writes while the store needs changes for its maintenance. The next renewal rounds it up to 10 s.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(9);
const SILENCE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Keeps this server registered under `key`. Never returns.
pub(super) async fn run(
    cfg: &Config,
    store: &Store,
    heartbeats: &ServerHeartbeats,
    startup: &Startup,
    key: &str,
) {
    let disk = Mutex::new(None);
    let register = async {
        startup.wait_for(&[Step::Bootstrap]).await;
        renew(store, heartbeats, key, describe(cfg, store), &disk).await;
    };
    tokio::join!(measure_disk(&cfg.data_dir, &disk), register, remove_silent(store, heartbeats));
}

/// Runs apart from the renewals, which a hanging disk must not delay.
async fn measure_disk(data_dir: &Path, disk: &Mutex<Option<Disk>>) {
    let timer = AlignedTimer::from_host_clock();
    loop {
        let dir = data_dir.to_owned();
        let measured = tokio::task::spawn_blocking(move || rustix::fs::statvfs(&dir)).await;
        *disk.lock() = measured.ok().and_then(Result::ok).map(|space| Disk {
            free_bytes: space.f_bavail.saturating_mul(space.f_frsize),
            total_bytes: space.f_blocks.saturating_mul(space.f_frsize),
        });
        timer.tick(DISK_CHECK_INTERVAL).await;
    }
}

/// Returns the constant fields of the registration.
fn describe(cfg: &Config, store: &Store) -> Value {
    let machine = std::fs::read_to_string("/etc/machine-id").unwrap_or_default();
    let is_passive = store.status().is_passive();
    // The address of an active server is reserved as an endpoint.
    let unpublished = cfg.advertise.parse::<SocketAddr>().ok().filter(|_| is_passive);
    let reserved = ReservedAddresses {
        servers: cfg.virtual_address.into_iter().chain(unpublished).collect(),
        pool: cfg.load_balancer_pool.iter().copied().collect(),
    };
    let mut value = json!({"machine": machine.trim(), "reserved": reserved});
    value[address_field(is_passive)] = Value::from(cfg.advertise.as_str());
    value
}

async fn renew(
    store: &Store,
    heartbeats: &ServerHeartbeats,
    key: &str,
    mut value: Value,
    disk: &Mutex<Option<Disk>>,
) {
    let timer = AlignedTimer::from_host_clock();
    // The time and the free space of the last write, if that had the long TTL.
    let mut written: Option<(Instant, u64)> = None;
    loop {
        let renewal = async {
            // The leader may still accept the writes of a server that refuses all requests.
            if store.check_contact().is_err() {
                return;
            }
            let is_heard = heartbeats.renew(Renewed::Registration { key: key.to_owned() }).await;
            let exists = store.local_view().await.is_ok_and(|view| view.get(key).is_some());
            let disk = *disk.lock();
            let free = disk.map_or(0, |disk| disk.free_bytes);
            let interval = if store.needs_writes() { MAINTENANCE_INTERVAL } else { REWRITE_INTERVAL };
            let is_current = written
                .is_some_and(|(at, stored)| at.elapsed() < interval && stored.abs_diff(free) <= stored / 100);
            if is_heard && exists && is_current {
                return;
            }
            value["disk"] = json!(disk);
            let ttl = Some(if is_heard { LONG_TTL } else { TTL });
            let put = Put { key: key.to_owned(), value: value.to_string().into(), ttl, ..Put::default() };
            let outcome = store.propose(Txn { preconditions: Vec::new(), ops: vec![Op::Put(put)] }).await;
            let outcome = outcome.inspect_err(|error| tracing::debug!(%error, "cannot register this server"));
            written = (is_heard && outcome.is_ok()).then(|| (Instant::now(), free));
        };
        // Concurrently, so that the next attempt follows a slow one at once.
        tokio::join!(renewal, timer.tick(RENEW_INTERVAL));
    }
}

/// The last renewals of a registration. Checks are counted instead of time, so a pause of this server expires nothing.
#[derive(Default)]
struct Silence {
    renewals: (Revision, Option<Instant>),
    checks: u32,
}

impl Silence {
    /// Counts one check, and returns true if the registration has expired.
    fn check(&mut self, revision: Revision, heartbeat: Option<Instant>) -> bool {
        let is_silent = self.renewals == (revision, heartbeat);
        *self =
            Silence { renewals: (revision, heartbeat), checks: if is_silent { self.checks + 1 } else { 0 } };
        SILENCE_CHECK_INTERVAL * self.checks >= TTL
    }
}

/// Removes the registrations that have had neither a write nor a heartbeat within the short TTL.
async fn remove_silent(store: &Store, heartbeats: &ServerHeartbeats) {
    let timer = AlignedTimer::from_host_clock();
    let mut silences: HashMap<String, Silence> = HashMap::new();
    loop {
        timer.tick(SILENCE_CHECK_INTERVAL).await;
        let mut earlier = std::mem::take(&mut silences);
        if store.check_contact().is_err() {
            continue;
        }
        let Ok(view) = store.local_view().await else { continue };
        // The others do not make sure that such a server gets their heartbeats.
        let status = store.status();
        if status.is_passive() || !is_registered(&view, status.id) {
            continue;
        }
        let stored: Vec<_> =
            view.range(KEY_PREFIX, None).map(|object| (object.key.to_string(), object.revision)).collect();
        drop(view);
        for (key, revision) in stored {
            let mut silence = earlier.remove(&key).unwrap_or_default();
            if silence.check(revision, heartbeats.last(&Renewed::Registration { key: key.clone() })) {
                let preconditions = vec![Precondition::AtRevision { key: key.clone(), revision }];
                if let Err(error) =
                    store.propose(Txn { preconditions, ops: vec![Op::Delete { key: key.clone() }] }).await
                {
                    tracing::debug!(%error, %key, "cannot remove the registration of a server");
                }
            }
            silences.insert(key, silence);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_registration_expires_without_writes_and_heartbeats() {
        let mut silence = Silence::default();
        let now = Instant::now();
        for (revision, heartbeat) in [(1, None), (2, None), (2, Some(now)), (2, Some(now + TTL))] {
            assert_eq!((0..10).position(|_| silence.check(revision, heartbeat)), Some(6));
        }
    }
}
