//! Connection of one start of the controllers, which injects the fault of the run.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use api::Status;
use api::json::{Value, has, json, set};
use async_trait::async_trait;
use fake_api::{Author, Change, Connection, Delivery, Store};
use http::Method;

use super::fault::{Fault, Kind, LAG, LATE_EVENT, PAUSE};
use crate::clock;

/// Time of a request.
const LATENCY: Duration = Duration::from_millis(2);

pub struct Injector {
    store: Arc<Store>,
    fault: Option<Fault>,
    /// Time of the start, if it is a restart.
    restarted_at: Option<Duration>,
    has_crashed: AtomicBool,
}

impl Injector {
    pub fn new(store: Arc<Store>, fault: Option<Fault>, is_restart: bool) -> Arc<Injector> {
        let restarted_at = is_restart.then(clock::now);
        Arc::new(Injector { store, fault, restarted_at, has_crashed: AtomicBool::new(false) })
    }

    /// Returns whether the process has crashed. None of its requests arrives then.
    pub fn has_crashed(&self) -> bool {
        self.has_crashed.load(Relaxed)
    }

    /// Returns the fault and the end of its effect, if this process has started with a stale cache of the resource.
    fn stale_cache(&self, plural: &str) -> Option<(&Fault, Duration)> {
        let is_stale = |fault: &&Fault| {
            matches!(fault.kind, Kind::StaleCrash | Kind::StaleRestart) && fault.plural == plural
        };
        self.fault.as_ref().filter(is_stale).zip(self.restarted_at.map(|at| at + LAG))
    }

    /// Migrates one Secret, as an API server migrates a part of the objects. Waits if none is left.
    async fn migrate(&self) -> Result<Value, Status> {
        let mut changed = self.store.subscribe("secrets");
        let secrets = self.store.list("secrets");
        let Some(secret) = secrets.iter().find(|secret| !has(&secret.value, "metadata.labels.migrated"))
        else {
            changed.changed().await.expect("the store outlives its clients");
            return Ok(json!({"pending": false}));
        };
        let before = self.store.revision();
        let target = self.store.target("secrets", "default", secret.name());
        self.store
            .edit(self.author(), &target, &mut |secret| set(secret, "metadata.labels.migrated", "true"));
        self.respond(&self.store.changes_after(before)).await?;
        Ok(json!({"pending": true}))
    }
}

#[async_trait]
impl Connection for Injector {
    fn author(&self) -> Author {
        Author::Controllers(0)
    }

    async fn send(&self) -> Result<(), Status> {
        tokio::time::sleep(LATENCY).await;
        if self.has_crashed() { std::future::pending().await } else { Ok(()) }
    }

    async fn respond(&self, changes: &[Arc<Change>]) -> Result<(), Status> {
        let fault = self
            .fault
            .as_ref()
            .filter(|fault| changes.iter().any(|change| change.revision == fault.revision));
        match fault.map(|fault| fault.kind) {
            Some(Kind::Crash | Kind::Downtime | Kind::StaleCrash) => {
                self.has_crashed.store(true, Relaxed);
                std::future::pending().await
            }
            Some(Kind::LostResponse) => Err(Status::timeout("the write may have been applied")),
            _ => Ok(()),
        }
    }

    fn first_list(&self, plural: &str) -> Option<u64> {
        self.stale_cache(plural).filter(|(_, end)| clock::now() < *end).map(|(fault, _)| fault.revision - 1)
    }

    fn delivery(&self, change: &Change) -> Delivery {
        let until = |end: Duration, then| match end.saturating_sub(clock::now()) {
            Duration::ZERO => then,
            left => Delivery::Later(left),
        };
        let Some(fault) = self.fault.as_ref().filter(|fault| fault.plural == change.resource.plural) else {
            return Delivery::Now;
        };
        match fault.kind {
            Kind::Delay => until(change.at + LAG, Delivery::Now),
            Kind::LostResponse if change.revision == fault.revision => {
                until(change.at + LATE_EVENT, Delivery::Now)
            }
            Kind::Gap if change.revision >= fault.revision => {
                let end = self
                    .store
                    .next_change(&fault.plural, fault.revision - 1)
                    .map_or(change.at, |first| first.at)
                    + PAUSE;
                if change.at < end { until(end, Delivery::Expired) } else { Delivery::Now }
            }
            _ => self.stale_cache(&fault.plural).map_or(Delivery::Now, |(_, end)| until(end, Delivery::Now)),
        }
    }

    /// Responds for agents, authorizers, metrics APIs and the cluster's own routes.
    async fn forward(&self, _: &Method, path: &str) -> Result<Value, Status> {
        match path.split('/').skip(1).collect::<Vec<_>>()[..] {
            ["trireme", "v1", "members"] => Ok(json!({"members": []})),
            ["trireme", "v1", "servers"] => Ok(json!([])),
            ["trireme", "v1", "storage", "migrate"] => self.migrate().await,
            [.., "subjectaccessreviews"] => Ok(json!({"spec": {}, "status": {"allowed": true}})),
            [.., "proxy", "localVolumes", directory] => Ok(json!({"path": format!("/volumes/{directory}")})),
            ["apis", "external.metrics.k8s.io", .., "idle"] => Ok(json!({"items": [{"value": "0"}]})),
            ["apis", "external.metrics.k8s.io", ..] => Ok(json!({"items": [{"value": "30"}]})),
            _ => Err(Status::no_such_path()),
        }
    }
}
